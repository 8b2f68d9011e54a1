// A library that instructions.py preloads, so that what a node executes does not depend on the speed of the machine.
//
// After SIGURG, the clocks of a core's thread advance only when they are read. Otherwise callgrind, which is
// about fifty times slower than the processor, would end each time slice early and multiply the periodic work.

#define _GNU_SOURCE
#undef _FORTIFY_SOURCE
#include <poll.h>
#include <signal.h>
#include <stdbool.h>
#include <stdint.h>
#include <sys/epoll.h>
#include <sys/syscall.h>
#include <time.h>
#include <unistd.h>

enum {
    SECOND_NS = 1000000000,
    READING_NS = 100,
    // Each busy poll yields. With this step, a wait ends its polling after the first one.
    YIELD_NS = 200000,
    SLEEP_NS_MIN = 100000000,
};

static volatile sig_atomic_t is_virtual;
// The times at the signal, indexed by CLOCK_REALTIME and CLOCK_MONOTONIC.
static struct timespec stopped_at[2];
// Other threads pass absolute deadlines to the kernel, so they need the real clock.
static __thread bool is_core;
static __thread uint64_t elapsed_ns;

static void on_signal(int number) {
    syscall(SYS_clock_gettime, CLOCK_REALTIME, &stopped_at[CLOCK_REALTIME]);
    syscall(SYS_clock_gettime, CLOCK_MONOTONIC, &stopped_at[CLOCK_MONOTONIC]);
    is_virtual = number;
}

__attribute__((constructor)) static void install(void) { signal(SIGURG, on_signal); }

int epoll_ctl(int set, int change, int fd, struct epoll_event *event) {
    is_core = true;
    return syscall(SYS_epoll_ctl, set, change, fd, event);
}

int sched_yield(void) {
    elapsed_ns += is_virtual ? YIELD_NS : 0;
    return 0;
}

// A timer that is almost due would wake the core thousands of times. Its sleep is stretched, and then reaches it.
int ppoll(struct pollfd *entries, nfds_t count, const struct timespec *timeout, const sigset_t *mask) {
    struct timespec left = timeout ? *timeout : (struct timespec){0};
    bool is_short = is_virtual && left.tv_sec == 0 && left.tv_nsec > 0 && left.tv_nsec < SLEEP_NS_MIN / 10;
    if (is_short) {
        left.tv_nsec = SLEEP_NS_MIN;
    }
    int ready = syscall(SYS_ppoll, entries, count, timeout ? &left : NULL, mask, _NSIG / 8);
    if (is_short && ready == 0) {
        elapsed_ns += timeout->tv_nsec;
    }
    return ready;
}

int clock_gettime(clockid_t clock, struct timespec *time) {
    if (!is_virtual || !is_core || (clock != CLOCK_REALTIME && clock != CLOCK_MONOTONIC)) {
        return syscall(SYS_clock_gettime, clock, time);
    }
    elapsed_ns += READING_NS;
    uint64_t ns = stopped_at[clock].tv_nsec + elapsed_ns;
    *time = (struct timespec){stopped_at[clock].tv_sec + ns / SECOND_NS, ns % SECOND_NS};
    return 0;
}
