#!/usr/bin/env python3
"""What watching costs: benches/watch.py [-resume KEYS] [PROGRAM]. Starts nodes of its own."""

import argparse, contextlib, glob, http.client, json, os, resource, select, signal, socket, statistics, subprocess, sys, tempfile, time

parser = argparse.ArgumentParser(description=__doc__)
parser.add_argument("program", nargs="?", default="target/release/kvstore")
parser.add_argument("-resume", type=int, metavar="KEYS", help="count what a resumed watch of so many keys sends")
ARGUMENTS = parser.parse_args()
PROGRAM = os.path.abspath(ARGUMENTS.program)
CHANGES = 1000
STREAMS, ROUNDS = 1000, 30


class Node:
    def __init__(self):
        with socket.create_server(("127.0.0.1", 0)) as free:
            self.port = free.getsockname()[1]
        self.line = http.client.HTTPConnection("127.0.0.1", self.port, timeout=60)

    def start(self) -> None:
        self.child = subprocess.Popen(**self.launch, stdout=subprocess.DEVNULL, stderr=subprocess.STDOUT)

    def end(self, how: signal.Signals) -> None:
        self.line.close()
        self.child.send_signal(how)
        self.child.wait()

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
        return sum(int(open(it).read().split()[0]) for it in glob.glob(f"/proc/{self.child.pid}/task/*/schedstat")) / 1e3

    def watch(self, query):
        stream = socket.create_connection(("127.0.0.1", self.port))
        stream.sendall(f"GET /watch?state=no&{query} HTTP/1.0\r\n\r\n".encode())
        assert b'"next"' in stream.recv(4096), "the stream is refused"
        return stream


@contextlib.contextmanager
def cluster(size, copies=1):
    """With one copy of each key, most are followed over a link."""
    nodes = [Node() for _ in range(size)]
    with tempfile.TemporaryDirectory(dir=os.path.dirname(PROGRAM)) as folder, contextlib.ExitStack() as ends:
        for node in nodes:
            peers = ",".join(f"localhost:{it.port}" for it in nodes if it is not node)
            flags = ["-port", str(node.port), "-dir", str(node.port), *(["-peers", peers] if peers else [])]
            node.launch = {"args": [PROGRAM, *flags], "cwd": folder, "env": {"CLUSTER_REPLICATION_FACTOR": str(copies)}}
            node.start()
            ends.callback(node.end, signal.SIGKILL)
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


def put_all(node: Node, keys: range, value: str) -> None:
    for first in range(0, len(keys), 2000):
        items = [{"key": f"r/{key:08}", "value": value} for key in keys[first : first + 2000]]
        node.ask("POST", "/batch?consistency=all", json.dumps({"items": items}))


def read_state(node: Node) -> str:
    """Returns the token at the end of the state."""
    since = time.perf_counter()
    with contextlib.closing(http.client.HTTPConnection("127.0.0.1", node.port, timeout=60)) as stream:
        stream.request("GET", "/watch?prefix=r/")
        end = next(line for line in stream.getresponse() if line.startswith(b'{"state":"end"'))
    print(f"the state: {time.perf_counter() - since:.2f} s")
    return json.loads(end)["next"]


def check_resume(title: str, node: Node, token: str) -> None:
    """Reads up to the first token after the last change, and fails if that has taken too many rows."""
    since = time.perf_counter()
    rows = 0
    changed = set()
    with contextlib.closing(http.client.HTTPConnection("127.0.0.1", node.port, timeout=60)) as stream:
        stream.request("GET", f"/watch?prefix=r/&failover=1m&after={token}")
        for line in map(json.loads, stream.getresponse()):
            if "state" in line or "error" in line or time.perf_counter() > since + 60:
                sys.exit(f"error: {title}: {line} after {len(changed)} changes")
            if "key" in line:
                rows += 1
                seconds = time.perf_counter() - since
                if line["value"] == "new":
                    changed.add(line["key"])
            elif len(changed) == CHANGES:
                break
    if len(changed) < CHANGES or rows > 2 * CHANGES:
        sys.exit(f"error: {title}: {rows} rows with {len(changed)} changes")
    print(f"{title}: {rows} rows in {seconds:.2f} s")


def restart(nodes: list[Node], how: signal.Signals) -> None:
    for node in nodes:
        node.end(how)
    for node in nodes:
        node.start()
    for node in nodes:
        node.wait()


def resume(nodes: list[Node], keys: int) -> None:
    put_all(nodes[0], range(keys), "v" * 100)
    time.sleep(10)
    token = read_state(nodes[0])
    put_all(nodes[1], range(0, keys, keys // CHANGES)[:CHANGES], "new")
    check_resume("through another node", nodes[1], token)
    restart(nodes[:1], signal.SIGTERM)
    check_resume("after a restart", nodes[0], token)
    restart(nodes, signal.SIGKILL)
    check_resume("after kill -9 of all nodes", nodes[2], token)
    subprocess.run([PROGRAM, "compact", "-url", f"localhost:{nodes[0].port}"], check=True, capture_output=True)
    restart(nodes, signal.SIGKILL)
    check_resume("after a compaction and kill -9", nodes[1], token)


if ARGUMENTS.resume:
    with cluster(3, copies=3) as members:
        resume(members, max(ARGUMENTS.resume, CHANGES))
    sys.exit()
resource.setrlimit(resource.RLIMIT_NOFILE, [resource.getrlimit(resource.RLIMIT_NOFILE)[1]] * 2)
with cluster(1) as [alone]:
    in_bulk(alone)
    fan_out("a node alone", alone)
with cluster(3) as members:
    census(members)
    for at, member in enumerate(members, 1):
        fan_out(f"member {at} of 3, N=1", member)
