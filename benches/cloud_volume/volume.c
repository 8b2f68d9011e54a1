// A model of a cloud volume: a FUSE file system with one file in memory, which delays its answers.
//
// Reads and writes share one queue, a budget of operations and a budget of bytes. A transfer waits for both budgets,
// and then for a fixed latency. volume.py builds this program, and puts a loop device and ext4 on its file.
//
// Usage: volume MOUNT_POINT MIB
// Each line of the standard input sets the limits, as "IOPS MB_PER_S READ_MS WRITE_MS". The program ends with its input.

#define _GNU_SOURCE
#define FUSE_USE_VERSION 34

#include <err.h>
#include <errno.h>
#include <fuse_lowlevel.h>
#include <math.h>
#include <poll.h>
#include <stdbool.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/mman.h>
#include <sys/prctl.h>
#include <time.h>

// The unused budget of this many seconds can be saved up.
#define BURST_S 0.05
// A larger transfer counts as several operations.
#define OPERATION_BYTES (256.0 * 1024)
// This is far more than a loop device has in flight.
#define TRANSFERS_MAX 1024
#define FILE_INODE 2
#define ATTRIBUTES_VALID_S 1e6
#define TIMER_SLACK_NS 1000
#define SLEEP_MAX_S 0.5

struct budget {
    double per_second;
    // The transfers so far have used the budget up to this time.
    double spent_until;
};

struct transfer {
    fuse_req_t request;
    bool is_write;
    size_t offset;
    size_t length;
    double due;
};

static char *content;
static size_t content_size;
static struct budget operations = {.per_second = INFINITY};
static struct budget bytes = {.per_second = INFINITY};
static double read_ms;
static double write_ms;
static struct transfer queue[TRANSFERS_MAX];
static size_t queue_length;

static double now(void) {
    struct timespec time;
    clock_gettime(CLOCK_MONOTONIC, &time);
    return time.tv_sec + time.tv_nsec / 1e9;
}

// Takes an amount from a budget, and returns the time from which the budget covers it.
static double spend(struct budget *budget, double amount, double time) {
    budget->spent_until = fmax(budget->spent_until, time - BURST_S) + amount / budget->per_second;
    return fmax(budget->spent_until, time);
}

static void enqueue(fuse_req_t request, bool is_write, size_t offset, size_t length) {
    if (queue_length == TRANSFERS_MAX) {
        errx(1, "more than %d transfers are in flight", TRANSFERS_MAX);
    }
    double time = now();
    double admitted = fmax(spend(&operations, ceil(length / OPERATION_BYTES), time), spend(&bytes, length, time));
    double due = admitted + (is_write ? write_ms : read_ms) / 1e3;
    queue[queue_length++] = (struct transfer){request, is_write, offset, length, due};
}

// Answers the transfers that are due, and returns when to look again.
static double answer_due_transfers(void) {
    double time = now();
    double next = time + SLEEP_MAX_S;
    size_t kept = 0;
    for (size_t index = 0; index < queue_length; index++) {
        struct transfer transfer = queue[index];
        if (transfer.due > time) {
            next = fmin(next, transfer.due);
            queue[kept++] = transfer;
        } else if (transfer.is_write) {
            fuse_reply_write(transfer.request, transfer.length);
        } else {
            fuse_reply_buf(transfer.request, content + transfer.offset, transfer.length);
        }
    }
    queue_length = kept;
    return next;
}

static struct stat attributes_of(fuse_ino_t inode) {
    mode_t mode = inode == FILE_INODE ? S_IFREG | 0600 : S_IFDIR | 0700;
    return (struct stat){.st_ino = inode, .st_mode = mode, .st_nlink = 1, .st_size = content_size};
}

// By default the kernel sends only a few transfers at a time, which would be a second queue.
static void on_init(void *context, struct fuse_conn_info *connection) {
    connection->max_background = TRANSFERS_MAX;
    connection->congestion_threshold = TRANSFERS_MAX;
}

// Every name leads to the one file.
static void on_lookup(fuse_req_t request, fuse_ino_t parent, const char *name) {
    struct fuse_entry_param entry = {
        .ino = FILE_INODE,
        .attr = attributes_of(FILE_INODE),
        .attr_timeout = ATTRIBUTES_VALID_S,
        .entry_timeout = ATTRIBUTES_VALID_S,
    };
    fuse_reply_entry(request, &entry);
}

static void on_getattr(fuse_req_t request, fuse_ino_t inode, struct fuse_file_info *file) {
    struct stat attributes = attributes_of(inode);
    fuse_reply_attr(request, &attributes, ATTRIBUTES_VALID_S);
}

static void on_open(fuse_req_t request, fuse_ino_t inode, struct fuse_file_info *file) {
    file->direct_io = true;
    fuse_reply_open(request, file);
}

static void on_read(fuse_req_t request, fuse_ino_t inode, size_t length, off_t offset, struct fuse_file_info *file) {
    if (offset + length > content_size) {
        fuse_reply_err(request, EINVAL);
        return;
    }
    enqueue(request, false, offset, length);
}

static void on_write(fuse_req_t request, fuse_ino_t inode, const char *data, size_t length, off_t offset,
                     struct fuse_file_info *file) {
    if (offset + length > content_size) {
        fuse_reply_err(request, ENOSPC);
        return;
    }
    memcpy(content + offset, data, length);
    enqueue(request, true, offset, length);
}

// Reads one line of limits. Returns false at the end of the input.
static bool read_limits(void) {
    char line[200];
    if (!fgets(line, sizeof line, stdin)) {
        return false;
    }
    double mb_per_s;
    if (sscanf(line, "%lf %lf %lf %lf", &operations.per_second, &mb_per_s, &read_ms, &write_ms) != 4) {
        errx(1, "expected IOPS MB_PER_S READ_MS WRITE_MS, but got %s", line);
    }
    bytes.per_second = mb_per_s * 1e6;
    return true;
}

static void serve(struct fuse_session *session) {
    struct fuse_buf message = {0};
    while (true) {
        double next = answer_due_transfers();
        struct timespec timeout = {.tv_nsec = fmax(0, next - now()) * 1e9};
        struct pollfd inputs[] = {{fileno(stdin), POLLIN, 0}, {fuse_session_fd(session), POLLIN, 0}};
        if (ppoll(inputs, 2, &timeout, NULL) < 0 && errno != EINTR) {
            err(1, "cannot wait for requests");
        }
        if (inputs[0].revents && !read_limits()) {
            return;
        }
        if (inputs[1].revents) {
            int received = fuse_session_receive_buf(session, &message);
            if (received > 0) {
                fuse_session_process_buf(session, &message);
            } else if (received != -EINTR) {
                return;
            }
        }
    }
}

static void allocate_content(size_t size) {
    content_size = size;
    content = mmap(NULL, size, PROT_READ | PROT_WRITE, MAP_PRIVATE | MAP_ANONYMOUS, -1, 0);
    if (content == MAP_FAILED) {
        err(1, "cannot allocate %zu bytes", size);
    }
    madvise(content, size, MADV_HUGEPAGE);
    // In a virtual machine, the first use of a page can take milliseconds, which would look like a slow disk.
    memset(content, 0, size);
}

int main(int argc, char **argv) {
    if (argc != 3) {
        errx(2, "usage: volume MOUNT_POINT MIB");
    }
    allocate_content(strtoull(argv[2], NULL, 10) << 20);
    prctl(PR_SET_TIMERSLACK, TIMER_SLACK_NS);
    // A buffer would hide a second line of limits from ppoll.
    setbuf(stdin, NULL);

    struct fuse_lowlevel_ops handlers = {
        .init = on_init,
        .lookup = on_lookup,
        .getattr = on_getattr,
        .open = on_open,
        .read = on_read,
        .write = on_write,
    };
    struct fuse_args arguments = FUSE_ARGS_INIT(1, argv);
    struct fuse_session *session = fuse_session_new(&arguments, &handlers, sizeof handlers, NULL);
    if (!session || fuse_session_mount(session, argv[1]) != 0) {
        errx(1, "cannot mount %s", argv[1]);
    }
    serve(session);
    fuse_session_unmount(session);
    return 0;
}
