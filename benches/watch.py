#!/usr/bin/env python3
"""What watching costs: benches/watch.py [PROGRAM], by default target/release/kvstore. Starts nodes of its own."""

import contextlib, glob, http.client, json, os, resource, select, socket, statistics, subprocess, sys, tempfile, time

PROGRAM = os.path.abspath(sys.argv[1] if len(sys.argv) > 1 else "target/release/kvstore")
STREAMS, ROUNDS = 1000, 30


class Node:
    def __init__(self):
        with socket.create_server(("127.0.0.1", 0)) as free:
            self.port = free.getsockname()[1]
        self.line = http.client.HTTPConnection("127.0.0.1", self.port, timeout=60)

    def ask(self, method, target, body=None):
        self.line.request(method, target, body)
        answer = self.line.getresponse()
        body = answer.read()
        if answer.status != 200:
            raise OSError(f"{target}: {answer.status} {body}")

    def wait(self):
        for _ in range(300):
            with contextlib.suppress(OSError):
                return self.ask("GET", "/ready")
            self.line.close()
            time.sleep(0.1)
        sys.exit("error: a node does not start")

    def cpu_us(self):
        return sum(int(open(it).read().split()[0]) for it in glob.glob(f"/proc/{self.pid}/task/*/schedstat")) / 1e3

    def watch(self, query):
        stream = socket.create_connection(("127.0.0.1", self.port))
        stream.sendall(f"GET /watch?state=no&{query} HTTP/1.0\r\n\r\n".encode())
        assert b'"next"' in stream.recv(4096), "the stream is refused"
        return stream


@contextlib.contextmanager
def cluster(size):
    """One copy of each key, so that most are followed over a link."""
    nodes = [Node() for _ in range(size)]
    with tempfile.TemporaryDirectory(dir=os.path.dirname(PROGRAM)) as folder, contextlib.ExitStack() as ends:
        for node in nodes:
            peers = ",".join(f"localhost:{it.port}" for it in nodes if it is not node)
            flags = ["-port", str(node.port), "-dir", str(node.port), *(["-peers", peers] if peers else [])]
            env = {"CLUSTER_REPLICATION_FACTOR": "1"}
            child = subprocess.Popen([PROGRAM, *flags], cwd=folder, env=env, stdout=subprocess.DEVNULL, stderr=subprocess.STDOUT)
            ends.callback(ends.enter_context(child).kill)
            node.pid = child.pid
        for node in nodes:
            node.wait()
        yield nodes


def hear(streams, keys, write):
    """Writes, and reads until each stream has told so many keys. Returns the milliseconds that this took."""
    with select.epoll() as poll:
        left = {stream.fileno(): keys for stream in streams}
        for number in left:
            poll.register(number, select.EPOLLIN)
        since = time.perf_counter()
        write()
        while left:
            for number, _ in poll.poll(30) or sys.exit("error: a stream is silent"):
                text = os.read(number, 1 << 20) or sys.exit("error: a stream has ended")
                left[number] = left.get(number, 0) - text.count(b"\n") + text.count(b'"next"')
                if left[number] <= 0:
                    del left[number]
        return (time.perf_counter() - since) * 1e3


def fan_out(title, node):
    streams, times, before = [node.watch("key=k") for _ in range(STREAMS)], [], node.cpu_us()
    for value in range(ROUNDS):
        times.append(hear(streams, 1, lambda: node.ask("PUT", "/kv/k", str(value))))
        time.sleep(0.05)
    each = (node.cpu_us() - before) / ROUNDS / STREAMS
    print(f"{title}: from PUT to the last of {STREAMS} streams: median {statistics.median(times):.1f} ms, "
          f"worst {max(times):.1f} ms; {each:.1f} us of its CPU per stream")
    for stream in streams:
        stream.close()


def in_bulk(node):
    batch = json.dumps({"items": [{"key": f"b/{key}", "value": "v" * 100} for key in range(1000)]})
    costs = []
    for count in (0, 10):
        streams, before = [node.watch("prefix=b/") for _ in range(count)], node.cpu_us()
        for _ in range(ROUNDS):
            hear(streams, 1000, lambda: node.ask("POST", "/batch", batch))
        costs.append((node.cpu_us() - before) / ROUNDS / 1000)
    print(f"batches of 1000 rows to 10 streams: {(costs[1] - costs[0]) / 10:.2f} us of CPU per line")


def census(nodes):
    costs = []
    for is_asked in (False, True):
        before = sum(node.cpu_us() for node in nodes)
        for _ in range(5):
            if is_asked:
                nodes[0].ask("GET", "/cluster")
            time.sleep(2)
        costs.append((sum(node.cpu_us() for node in nodes) - before) / 1e5)
    print(f"three idle members together: {costs[0]:.2f} % of a core, with GET /cluster every 2 s {costs[1]:.2f} %")


resource.setrlimit(resource.RLIMIT_NOFILE, [resource.getrlimit(resource.RLIMIT_NOFILE)[1]] * 2)
with cluster(1) as [alone]:
    in_bulk(alone)
    fan_out("a node alone", alone)
with cluster(3) as members:
    census(members)
    for at, member in enumerate(members, 1):
        fan_out(f"member {at} of 3, N=1", member)
