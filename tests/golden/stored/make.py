# Has a released program write data directories, packs them, and lists what must be found in them for ever.
#
#     python3 make.py PROGRAM FOLDER [NAME..]       for example: make.py target/release/kvstore format12
#
# Needs GNU tar and gzip, and the ports below on loopback. The data differs from run to run (versions are times), so a
# fixture that is committed is never made again: a new format gets a folder of its own.
import contextlib
import errno
import glob
import hashlib
import http.client
import itertools
import json
import os
import random
import shutil
import signal
import socket
import subprocess
import sys
import tempfile
import threading
import time
from collections.abc import Callable
from urllib.parse import quote

# Members know each other by these names for the life of their data, so the tests use the same ports.
PORTS = [7351, 7352, 7353]
# Only the process that listens on this port may use the others.
LOCK_PORT = 7350
SMALL = {"MEMTABLE_SIZE": "64KB", "MAX_L0_FILES": "2", "KVSTORE_CORES": "1", "REPAIR_INTERVAL": "0s"}
WORDS = "alpha beta gamma delta epsilon zeta eta theta iota kappa lambda my".split()
DELETED = None
RUNNING = set()


class Node:
    """A running program; its data is in `<place>/data`."""

    def __init__(self, place, settings, port=PORTS[0], is_awaited=True):
        os.makedirs(place, exist_ok=True)
        self.port = port
        self.printed = os.path.join(place, "printed")
        command = [PROGRAM, "-env-file", "/dev/null", "-port", str(port), "-dir", "./data"]
        with open(self.printed, "w") as out:
            self.process = subprocess.Popen(command, cwd=place, env=SMALL | settings, stdout=out, stderr=out)
        RUNNING.add(self.process)
        if is_awaited:
            until(f"node on port {port}", lambda: self.has_printed(f"Node running on port {port}"))

    def has_printed(self, text):
        with open(self.printed) as out:
            printed = out.read()
        if self.process.poll() is not None:
            sys.exit(printed)
        return text in printed

    def end(self, how):
        self.process.send_signal(how)
        code = self.process.wait()
        RUNNING.remove(self.process)
        assert code == (0 if how == signal.SIGTERM else -how), code

    def health(self):
        return json.loads(Client(self.port).ask("GET", "/health")[2])["status"]

    def metric(self, name):
        return json.loads(Client(self.port).ask("GET", "/metrics")[2])[name]


class Client:
    def __init__(self, port):
        self.line = http.client.HTTPConnection("localhost", port, timeout=30)

    def ask(self, method, target, body=None, fields=None):
        self.line.request(method, target, body, fields or {})
        answer = self.line.getresponse()
        return answer.status, answer.getheader("X-KV-Version"), answer.read()

    def write(self, key, value, query=""):
        """Puts a value, or deletes the key. A write with options has an `Idempotency-Key`."""
        method = "DELETE" if value is DELETED else "PUT"
        fields = {"Idempotency-Key": os.urandom(8).hex()} if query else {}
        status, _, text = self.ask(method, path(key) + query, value, fields)
        assert status in (200, 201, 204), (key, status, text)

    def batch(self, items, route="/batch"):
        items = [{"key": key.decode(), "value": value.decode()} for key, value in items.items()]
        status, _, text = self.ask("POST", route, json.dumps({"items": items}))
        assert status == 200, text


def until(what, is_so):
    end = time.monotonic() + 60
    while not is_so():
        assert time.monotonic() < end, f"not after a minute: {what}"
        time.sleep(0.02)


def path(key):
    return "/kv/" + quote(key, safe="")


def text(rng, length):
    return " ".join(rng.choice(WORDS) for _ in range(length // 5 + 1)).encode()[:length]


def fill(ports, rng, prefix, rows):
    """Writes rows of all kinds through all ports in turn; returns the last value of each key."""
    clients = [Client(port) for port in ports]
    wanted = {}

    def write(name, value):
        key = f"{prefix}:{name}".encode()
        clients[len(wanted) % len(clients)].write(key, value)
        wanted[key] = value

    for at in range(0, rows, 20):
        items = {f"{prefix}:row:{at + n:04}".encode(): text(rng, rng.randrange(20, 120)) for n in range(20)}
        clients[at // 20 % len(clients)].batch(items)
        wanted |= items
    for at in range(12):
        write(f"binary:{at}", rng.randbytes(1 << at % 9))
    for at in range(8):
        write(f"large:{at}", text(rng, 200) * 300)  # longer than a block of a table, and fills memtables
    write("largest", text(rng, 100) * 12000)
    write("empty", b"")
    write("with/slash and space+é", "Grüße".encode())
    write("control\0\n\x7f", b"control characters in the key")
    write("k" * 1000, b"a long key")
    for at in range(0, rows, 7):
        write(f"row:{at:04}", f"written again {at}".encode())
    for at in range(0, rows, 5):
        write(f"row:{at:04}", DELETED)
    for at in range(0, rows, 15):
        write(f"row:{at:04}", b"back again")
    write("binary:3", DELETED)
    write("large:5", DELETED)
    return wanted


def found(port, wanted):
    """Returns the lines of the listing, as the program that wrote the data answers now.

    `wanted` has the values that each key may have: more than one where a write was not answered."""
    client, lines = Client(port), []
    for key, values in sorted(wanted.items()):
        status, version, value = client.ask("GET", path(key))
        name = quote(key, safe=":")
        if status == 500 and b"cannot be read" in value:
            lines.append(f"{name} unreadable\n")
            continue
        assert status in (200, 404), (key, status, value)
        assert (value if status == 200 else DELETED) in values, (key, status, value[:80])
        if status == 404:
            lines.append(f"{name} deleted\n")
        else:
            lines.append(f"{name} {len(value)} {hashlib.sha256(value).hexdigest()[:16]} {version}\n")
    return lines


def certain(wanted):
    return {key: [value] for key, value in wanted.items()}


def write_listing(name: str, about: str, lines: list[str]) -> None:
    with open(os.path.join(FOLDER, f"{name}.txt"), "w") as listing:
        listing.write(f"# {about}\n# key, bytes, start of the SHA-256, version\n")
        listing.writelines(lines)


def pack(name, place, about, lines):
    write_listing(name, about, lines)
    # Segments of the log are mostly zeros: as holes they cost nothing, here and when they are unpacked. `tar` looks for
    # holes only in files that have some, so `cp` makes them.
    command = ["tar", "-c", "--format=gnu", "--sparse", "--sort=name", "--mtime=@0", "--owner=0", "--group=0"]
    command += ["--numeric-owner", *(f"--exclude={file}" for file in ["printed", "node.log", "LOCK", "tmp"])]
    archive = os.path.join(FOLDER, f"{name}.tar.gz")
    with tempfile.TemporaryDirectory() as copy, open(archive, "wb") as out:
        subprocess.run(["cp", "-a", "--sparse=always", f"{place}/.", copy], check=True)
        tar = subprocess.Popen([*command, "-C", copy, *sorted(os.listdir(copy))], stdout=subprocess.PIPE)
        subprocess.run(["gzip", "-9n"], stdin=tar.stdout, stdout=out, check=True)
        assert tar.wait() == 0
    print(f"{archive}: {os.path.getsize(archive)} bytes, {len(lines)} keys")


def one_stopped(place):
    node = Node(f"{place}/1", {"KVSTORE_SHARDS": "3"})
    wanted = fill([node.port], random.Random(1), "one", 300)
    assert node.metric("compactions") > 0
    lines = found(node.port, certain(wanted))
    node.end(signal.SIGTERM)
    return "one node, three shards, stopped by SIGTERM", lines


def one_damaged(place):
    node = Node(f"{place}/1", {"KVSTORE_SHARDS": "1"})
    wanted = certain(fill([node.port], random.Random(6), "one", 300))
    node.end(signal.SIGTERM)
    tables = sorted(glob.glob(f"{place}/1/data/shards/0000/sst/*.sst"), key=os.path.getsize)
    with open(tables[-1], "r+b") as table:
        table.seek(100)
        byte = table.read(1)[0]
        table.seek(100)
        table.write(bytes([byte ^ 1]))
    node = Node(f"{place}/1", {})
    found(node.port, wanted)  # meets the damage
    until("the damage is a gap", lambda: node.metric("gaps") == 1)
    lines = found(node.port, wanted)
    assert any(line.endswith(" unreadable\n") for line in lines)
    node.end(signal.SIGTERM)
    return "one node, one shard, with a damaged block that became a gap", lines


def table_formats(place):
    formats = set()
    for path in glob.glob(f"{place}/1/data/shards/0000/sst/*.sst"):
        with open(path, "rb") as table:
            table.seek(-4096, os.SEEK_END)
            formats.add(table.read(16)[8])
    return formats


def add_fields(port, wanted):
    """Writes some keys again under a condition, deletes some, and lets some end."""
    client, ended = Client(port), None
    for at, key in enumerate(list(wanted)[::4]):
        value = [b"under a condition " * 40, DELETED, b"for a second"][at % 3]
        client.write(key, value, "?ttl=1" if at % 3 == 2 else "?if=any")
        wanted[key], ended = (DELETED, key) if at % 3 == 2 else (value, ended)
    until("values have ended", lambda: client.ask("GET", path(ended))[0] == 404)


def one_fields(place):
    node = Node(f"{place}/1", {"KVSTORE_SHARDS": "1", "COMPRESSION": "lz4"})
    wanted = {}
    for prefix in ["one", "two", "six"]:
        wanted |= fill([node.port], random.Random(8), prefix, 200)
        add_fields(node.port, wanted)
    lines = found(node.port, certain(wanted))
    node.end(signal.SIGKILL)
    assert {3, 4} <= table_formats(place), table_formats(place)
    return "one node, one shard, with marks and ended values in its log and tables, ended by SIGKILL", lines


def one_compressed(place):
    node = Node(f"{place}/1", {"KVSTORE_SHARDS": "1", "COMPRESSION": "lz4"})
    wanted = fill([node.port], random.Random(7), "one", 600)
    lines = found(node.port, certain(wanted))
    node.end(signal.SIGTERM)
    assert table_formats(place) == {1, 2}
    return "one node, one shard, with compressed tables in its lower levels", lines


def one_blobs(place):
    node = Node(f"{place}/1", {"KVSTORE_SHARDS": "1", "BLOB_THRESHOLD": "512", "COMPRESSION": "lz4"})
    wanted, rng, client = fill([node.port], random.Random(13), "one", 200), random.Random(14), Client(node.port)
    for at in range(400):
        key = f"blob:{rng.randrange(40)}".encode()
        wanted[key] = rng.randbytes(4) * 20 + rng.randbytes(600) if at % 4 == 0 else text(rng, 3000)
        client.write(key, wanted[key])
    add_fields(node.port, wanted)
    until("garbage is collected", lambda: node.metric("blob_collections") > 0)
    lines = found(node.port, certain(wanted))
    node.end(signal.SIGKILL)
    assert max(table_formats(place)) > 4, table_formats(place)
    return "one node, one shard, with plain and compressed values in blob files, ended by SIGKILL", lines


def kill_while_writing(node, work, answers, count):
    """Runs `work` in eight threads, and kills the node once they have released `answers` `count` times."""
    writers = [threading.Thread(target=work, args=[writer]) for writer in range(8)]
    for writer in writers:
        writer.start()
    for _ in range(count):
        answers.acquire()
    node.end(signal.SIGKILL)
    for writer in writers:
        writer.join()


@contextlib.contextmanager
def opened_copy(place):
    """Runs a node on a copy, which shows what became of the writes in flight while the fixture stays unopened."""
    with tempfile.TemporaryDirectory() as copy:
        subprocess.run(["cp", "-a", "--sparse=always", f"{place}/1", copy], check=True)
        opened = Node(f"{copy}/1", {})
        yield opened
        opened.end(signal.SIGKILL)


def one_killed(place):
    node = Node(f"{place}/1", {"KVSTORE_SHARDS": "2"})
    wanted = certain(fill([node.port], random.Random(2), "one", 100))
    answers = threading.Semaphore(0)

    def work(writer):
        rng, client = random.Random(writer), Client(node.port)
        while True:
            keys = [f"busy:{writer}:{rng.randrange(30)}".encode() for _ in range(rng.choice([1, 1, 4]))]
            items = {key: text(rng, rng.randrange(10, 60)) for key in keys}
            for key, value in items.items():
                wanted[key] = wanted.get(key, [DELETED]) + [value]
            try:
                client.batch(items) if len(items) > 1 else client.write(*items.popitem())
            except (OSError, http.client.HTTPException):
                return
            for key in keys:
                wanted[key] = wanted[key][-1:]
            answers.release()

    kill_while_writing(node, work, answers, 200)
    with opened_copy(place) as opened:
        lines = found(opened.port, wanted)
    return "one node, two shards, ended by SIGKILL while eight clients were writing", lines


def kill_during_transactions(node, wanted):
    answers = threading.Semaphore(0)

    def work(writer):
        rng, client = random.Random(), Client(node.port)
        for count in itertools.count():
            keys = [f"txn:{writer}:{name}".encode() for name in ["a", "b", "c", count]]
            items = dict.fromkeys(keys, text(rng, rng.choice([60, 5000])))
            for key, value in items.items():
                wanted[key] = wanted.get(key, [DELETED]) + [value]
            try:
                client.batch(items, "/txn")
            except (OSError, http.client.HTTPException):
                return
            wanted.update(certain(items))
            answers.release()

    kill_while_writing(node, work, answers, 40)


def one_transactions(place):
    while True:
        node = Node(f"{place}/1", {"KVSTORE_SHARDS": "2"})
        wanted = certain(fill([node.port], random.Random(16), "one", 100))
        kill_during_transactions(node, wanted)
        with opened_copy(place) as opened:
            # Reads resolve intents and scans do not, so the scans differ if a committed transaction was not applied.
            before = Client(opened.port).ask("GET", "/scan?prefix=txn:")
            lines = found(opened.port, wanted)
            if before != Client(opened.port).ask("GET", "/scan?prefix=txn:"):
                return "one node, two shards, ended by SIGKILL between the commit and the end of a transaction", lines
        shutil.rmtree(f"{place}/1")


def members(place, settings):
    names = ",".join(f"localhost:{port}" for port in PORTS)
    settings = {"KVSTORE_PEERS": names, "KVSTORE_SHARDS": "2", "CLUSTER_WRITE_QUORUM": "2"} | settings
    settings["CLUSTER_READ_QUORUM"] = "2"
    nodes = [Node(f"{place}/{at + 1}", settings, port) for at, port in enumerate(PORTS)]
    for node in nodes:
        until("all members up", lambda: node.health() == "ok")
    return nodes


def three_stopped(place):
    nodes = members(place, {"CLUSTER_REPLICATION_FACTOR": "2"})
    wanted = fill(PORTS, random.Random(3), "three", 200)
    lines = found(PORTS[0], certain(wanted))
    for node in nodes:
        node.end(signal.SIGTERM)
    return "three members with two copies of each key, stopped one after the other", lines


def three_mistyped(place):
    def start(at, ports):
        peers = ",".join(f"localhost:{port}" for port in ports)
        settings = {"KVSTORE_PEERS": peers, "CLUSTER_REPLICATION_FACTOR": "1"}
        return Node(os.path.join(place, str(at + 1)), settings, PORTS[at])

    nodes = [start(at, PORTS[:2]) for at in range(2)]
    until("two members", lambda: all(node.health() == "ok" for node in nodes))
    lines = found(PORTS[0], certain(fill(PORTS[:2], random.Random(24), "two", 100)))
    for node in nodes:
        node.end(signal.SIGTERM)
    nodes = [start(at, [*PORTS[:2], PORTS[2] + 1]) for at in range(2)]
    assert all(node.metric("dirty_slices") > 0 for node in nodes)
    nodes.append(start(2, PORTS))
    for node in nodes:
        node.end(signal.SIGKILL)
    return "two members with one copy of each key, which list a third with a mistyped port; ended by SIGKILL", lines


def three_waiting(place: str) -> tuple[str, list[str]]:
    single = Node(f"{place}/1", {})
    lines = found(PORTS[0], certain(fill(PORTS[:1], random.Random(28), "one", 100)))
    single.end(signal.SIGTERM)
    settings = {"KVSTORE_PEERS": ",".join(f"localhost:{port}" for port in PORTS)}
    for node in [Node(f"{place}/{at + 1}", settings, PORTS[at]) for at in (1, 2)]:
        node.end(signal.SIGKILL)
    with open(f"{place}/2/data/MEMBERS") as file:
        assert "awaits_all" in file.read()
    return "a single node, and two empty members that have waited for it", lines


def three_readdressed(place: str) -> tuple[str, list[str]]:
    nodes = members(place, {})
    lines = found(PORTS[0], certain(fill(PORTS, random.Random(29), "all", 100)))
    for node in nodes:
        node.end(signal.SIGTERM)
    peers = ",".join(f"localhost:{port}" for port in [*PORTS[:2], PORTS[2] + 1])
    Node(f"{place}/1", {"KVSTORE_PEERS": peers}).end(signal.SIGTERM)
    with open(f"{place}/1/data/MEMBERS") as file:
        assert "moving" in file.read()
    return "three members with three copies; the first was last started with another port for the third", lines


def three_reforming(place: str) -> tuple[str, list[str]]:
    def is_forced(member: int) -> bool:
        with contextlib.suppress(FileNotFoundError), open(f"{place}/{member}/data/EPOCH") as file:
            return "is_forced" in file.read()
        return False

    nodes = members(place, {})
    lines = found(PORTS[0], certain(fill(PORTS, random.Random(30), "all", 100)))
    for node in nodes:
        node.end(signal.SIGTERM)
    for member in (2, 3):
        shutil.rmtree(f"{place}/{member}")
    settings = {"KVSTORE_PEERS": ",".join(f"localhost:{port}" for port in PORTS), "KVSTORE_SHARDS": "2"}
    settings |= {"KVSTORE_REFORM": "true", "MOVE_RATE": "1KB"}
    nodes = [Node(f"{place}/{at + 1}", settings, port) for at, port in enumerate(PORTS)]
    until("a forced epoch", lambda: all(map(is_forced, (1, 2, 3))))
    for node in nodes:
        node.end(signal.SIGKILL)
    assert all(map(is_forced, (1, 2, 3)))
    return "three members, of which two had lost their disks; ended by SIGKILL during -reform", lines


def three_repairing(place):
    def has_stored_the_request(path):
        with open(path) as file:
            return "is_requested" in file.read()

    nodes = members(place, {"REPAIR_INTERVAL": "1h"})
    lines = found(PORTS[0], certain(fill(PORTS, random.Random(27), "all", 100)))
    nodes[2].end(signal.SIGTERM)
    assert Client(PORTS[0]).ask("POST", "/repair")[0] == 200
    files = f"{place}/1/data/shards/*/REPAIR"
    until("the request is stored", lambda: sum(map(has_stored_the_request, glob.glob(files))) == 2)
    for node in nodes[:2]:
        node.end(signal.SIGTERM)
    return "three members with three copies; the first was asked for a repair while the third was stopped", lines


def three_starting(place):
    settings = {"KVSTORE_PEERS": ",".join(f"localhost:{port}" for port in PORTS), "NETWORK_TIMEOUT": "10s"}
    nodes = [Node(f"{place}/{at + 1}", settings, PORTS[at]) for at in range(2)]
    until("two members", lambda: all(node.health() == "degraded" for node in nodes))
    lines = found(PORTS[0], certain(fill(PORTS[:2], random.Random(25), "two", 100)))
    for node in nodes:
        node.process.send_signal(signal.SIGSTOP)
    third = Node(f"{place}/3", settings, PORTS[2], is_awaited=False)
    until("the third's CLOCK", lambda: os.path.exists(f"{place}/3/data/CLOCK"))
    for node in [third, *nodes]:
        node.end(signal.SIGKILL)
    with open(f"{place}/3/data/CLOCK") as clock:
        assert "empty_ms" in clock.read()
    return "three members with three copies; the third was killed in its first start", lines


def three_hints(place):
    nodes = members(place, {})
    wanted = fill(PORTS, random.Random(4), "all", 60)
    nodes[2].end(signal.SIGKILL)
    until("one member down", lambda: all(node.health() == "degraded" for node in nodes[:2]))
    wanted |= fill(PORTS[:2], random.Random(5), "two", 60)
    missed = {key: DELETED for key in wanted if key.startswith(b"all:row:") and key.endswith(b"3")}
    missed |= {key: b"changed meanwhile" for key in wanted if key.startswith(b"all:row:") and key.endswith(b"4")}
    for at, (key, value) in enumerate(missed.items()):
        Client(PORTS[at % 2]).write(key, value)
    wanted |= missed
    add_fields(PORTS[0], wanted)
    for at in range(6):
        items = {f"txn:{at + n}".encode(): f"transaction {at}".encode() for n in range(3)}
        Client(PORTS[at % 2]).batch(items, "/txn")
        wanted |= items
    lines = found(PORTS[0], certain(wanted))
    assert all(node.metric("hint_bytes") > 0 for node in nodes[:2])
    nodes[0].end(signal.SIGTERM)
    nodes[1].end(signal.SIGKILL)
    return "three members with three copies; the third was killed first, and the others keep hints for it", lines


def three_purging(place):
    def purged_ms(at):
        path = f"{place}/{at + 1}/data/PURGE"
        if not os.path.exists(path):
            return 0
        with open(path) as file:
            return json.loads(file.readline())["purged_ms"]

    nodes = members(place, {"GC_GRACE": "1s", "REPAIR_INTERVAL": "200ms"})
    wanted = fill(PORTS, random.Random(10), "three", 200)
    written_ms = time.time() * 1000
    until("tombstones may be purged", lambda: all(purged_ms(at) > written_ms for at in range(3)))
    wanted |= fill(PORTS, random.Random(11), "later", 60)
    lines = found(PORTS[0], certain(wanted))
    for node in nodes:
        node.end(signal.SIGKILL)
    return "three members that have agreed to purge tombstones, ended by SIGKILL", lines


def three_restored(place):
    with tempfile.TemporaryDirectory() as before:
        nodes = members(before, {})
        status, _, text = Client(PORTS[0]).ask("POST", "/cluster", json.dumps({"set": {"n": 2}}))
        assert status == 202, text
        until("two copies", lambda: all(node.metric("epoch") == 3 for node in nodes))
        lines = found(PORTS[0], certain(fill(PORTS, random.Random(12), "three", 200)))
        subprocess.run([PROGRAM, "backup", "-to", f"{before}/backup", f"localhost:{PORTS[0]}"], check=True)
        for at, node in enumerate(nodes):
            node.end(signal.SIGTERM)
            os.makedirs(f"{place}/{at + 1}")
            target = [f"{place}/{at + 1}/data", "-member", f"localhost:{node.port}"]
            subprocess.run([PROGRAM, "restore", f"{before}/backup", *target], check=True)
    return "three members restored from a backup and not yet started; the cluster had changed N from 3 to 2", lines


def three_moving(place):
    def order(n):
        status, _, text = Client(PORTS[0]).ask("POST", "/cluster", json.dumps({"set": {"n": n}}))
        assert status == 202, text

    nodes = members(place, {})
    order(2)
    until("two copies", lambda: all(node.metric("epoch") == 3 and not node.metric("cleaning_bytes") for node in nodes))
    for node in nodes:
        node.end(signal.SIGTERM)
    nodes = members(place, {"MOVE_RATE": "1KB"})
    lines = found(PORTS[0], certain(fill(PORTS, random.Random(9), "three", 200)))
    order(3)
    until("rows move", lambda: all(node.metric("moved_bytes") > 0 for node in nodes))
    assert all(node.metric("epoch") == 4 for node in nodes)
    for node in nodes:
        node.end(signal.SIGKILL)
    return "three members in epoch 3, on the way from two copies to three, ended by SIGKILL", lines


def three_zones(place):
    zones = ",".join(f"localhost:{port}={zone}" for port, zone in zip(PORTS, ["east", "east", "west"]))
    nodes = members(place, {"CLUSTER_ZONES": zones, "CLUSTER_REPLICAS": "east:2,west:1"})
    status, _, text = Client(PORTS[0]).ask("POST", "/cluster", json.dumps({"set": {"replicas": "east:1,west:1"}}))
    assert status == 202, text
    until("two copies", lambda: all(node.metric("epoch") == 3 for node in nodes))
    lines = found(PORTS[0], certain(fill(PORTS, random.Random(15), "three", 200)))
    for node in nodes:
        node.end(signal.SIGTERM)
    return "three members in two zones, changed from east:2,west:1 to east:1,west:1, stopped by SIGTERM", lines


def three_groups(place):
    nodes = members(place, {"KEY_GROUP_SEPARATOR": "::"})
    status, _, text = Client(PORTS[0]).ask("POST", "/cluster", json.dumps({"set": {"n": 2}}))
    assert status == 202, text
    until("two copies", lambda: all(node.metric("epoch") == 3 for node in nodes))
    wanted = {}
    for prefix in ["ungrouped", "a:", "b::", "c::d:"]:
        wanted |= fill(PORTS, random.Random(20), prefix, 20)
    lines = found(PORTS[0], certain(wanted))
    for node in nodes:
        node.end(signal.SIGTERM)
    return "three members with the group separator ::, changed from three copies to two, stopped by SIGTERM", lines


def three_history(place):
    nodes = members(place, {"HISTORY": "3650d", "KVSTORE_SHARDS": "1", "REPAIR_INTERVAL": "200ms"})
    client = Client(PORTS[0])
    wanted = fill(PORTS, random.Random(21), "three", 100)
    for value in [b"first", b"second"]:
        items = dict.fromkeys([b"txn:a", b"txn:b"], value)
        client.batch(items, "/txn")
    client.write(b"expires", b"soon", "?ttl=10")
    wanted |= items | {b"expires": b"soon"}
    past = found(PORTS[0], certain(wanted))
    with open(os.path.join(FOLDER, "three-history-past.txt"), "w") as listing:
        listing.writelines([f"# at={int(time.time() * 1000)}\n", *past])
    until("the value has expired", lambda: client.ask("GET", "/kv/expires")[0] == 404)
    wanted[b"expires"] = DELETED
    items = dict.fromkeys(items, b"third")
    client.batch(items, "/txn")
    wanted |= items
    add_fields(PORTS[0], wanted)
    subprocess.run([PROGRAM, "compact", *(f"localhost:{port}" for port in PORTS)], check=True)
    until("repair has left its files", lambda: len(glob.glob(f"{place}/*/data/shards/0000/REPAIR")) == 3)
    lines = found(PORTS[0], certain(wanted))
    for node in nodes:
        node.end(signal.SIGTERM)
    assert glob.glob(f"{place}/1/data/shards/0000/history/**/*.sst", recursive=True)
    return "three members with HISTORY=3650d, compacted, and stopped by SIGTERM", lines


def one_grace(place):
    rules = os.path.join(place, "rules")
    with open(rules, "w") as file:
        file.write("prefix=cache/ history=off\n")
    node = Node(f"{place}/1", {"HISTORY": "3650d", "KVSTORE_SHARDS": "1", "PREFIX_RULES_FILE": rules})
    wanted = fill([node.port], random.Random(22), "one", 100)
    Client(node.port).write(b"slip", b"before")
    node.end(signal.SIGTERM)
    os.remove(rules)
    node = Node(f"{place}/1", {})
    for value in [b"during", b"latest"]:
        Client(node.port).write(b"slip", value)
    until("the grace has begun", lambda: node.metric("history_grace_seconds") > 0)
    lines = found(node.port, certain(wanted | {b"slip": b"latest"}))
    node.end(signal.SIGTERM)
    return "one node that had HISTORY=3650d, restarted without it, and stopped by SIGTERM", lines


def one_watched(place):
    node = Node(f"{place}/1", {"KVSTORE_SHARDS": "1"})
    wanted = fill([node.port], random.Random(23), "one", 100)
    time.sleep(3)  # The position must be past these writes.
    stream = http.client.HTTPConnection("127.0.0.1", node.port)
    stream.request("GET", "/watch?state=no")
    token = json.loads(stream.getresponse().readline())["next"].encode()
    Client(node.port).write(b"token", token)
    lines = found(node.port, certain(wanted | {b"token": token}))
    node.end(signal.SIGKILL)
    return "one watched node, ended by SIGKILL; the key token holds a resume token from just before its write", lines


def manifest_formats(place):
    formats = set()
    for path in glob.glob(f"{place}/1/data/shards/*/MANIFEST-??????"):
        with contextlib.suppress(FileNotFoundError), open(path, "rb") as manifest:
            formats.add(manifest.read(16)[8])
    return formats


def one_runs(place):
    node = Node(f"{place}/1", {"KVSTORE_SHARDS": "2"})
    client, rng = Client(node.port), random.Random(24)
    wanted = fill([node.port], rng, "one", 100)
    while manifest_formats(place) != {5}:
        items = {b"run:%08d" % rng.randrange(10**8): text(rng, 50) * 80 for _ in range(20)}
        client.batch(items)
        wanted |= items
    lines = found(node.port, certain(wanted))
    node.end(signal.SIGKILL)
    return "one node, two shards that have had more than four sorted runs, ended by SIGKILL", lines


def one_runs_transactions(place):
    node = Node(f"{place}/1", {"KVSTORE_SHARDS": "2"})
    client, rng = Client(node.port), random.Random(26)
    wanted = fill([node.port], rng, "one", 100)
    while 6 not in manifest_formats(place):
        items = {b"run:%08d" % rng.randrange(10**8): text(rng, 50) * 80 for _ in range(20)}
        client.batch(items, "/txn")
        wanted |= items
    node.end(signal.SIGKILL)
    assert 6 in manifest_formats(place)
    with opened_copy(place) as opened:
        lines = found(opened.port, certain(wanted))
    return "one node, two shards, with transactions and more than four sorted runs, ended by SIGKILL", lines


def one_receipts(place: str) -> tuple[str, list[str]]:
    node = Node(f"{place}/1", {"KVSTORE_SHARDS": "2"})
    wanted = fill([node.port], random.Random(27), "one", 100)
    add_fields(node.port, wanted)
    subprocess.run([PROGRAM, "compact", f"localhost:{node.port}"], check=True)
    client = Client(node.port)
    for key, query, status in [("counted", "", 200), ("rejected", "&max=0", 412)]:
        assert client.ask("POST", f"/incr?key=count{query}", None, {"Idempotency-Key": key})[0] == status
    lines = found(node.port, certain(wanted | {b"count": b"1"}))
    node.end(signal.SIGKILL)
    assert manifest_formats(place) == {7}
    return "one node, two shards, with receipts in its tables and its log, ended by SIGKILL", lines


def lock_ports() -> socket.socket:
    """Waits until no test on this host uses `PORTS`. Closing the socket releases them."""
    while True:
        try:
            return socket.create_server(("127.0.0.1", LOCK_PORT))
        except OSError as error:
            if error.errno != errno.EADDRINUSE:
                raise
        time.sleep(0.02)


def main(makers: list[Callable[[str], tuple[str, list[str]]]]) -> None:
    """Packs the fixtures that the command line names, or else all."""
    global PROGRAM, FOLDER
    if len(sys.argv) < 3:
        sys.exit(f"usage: {sys.argv[0]} PROGRAM FOLDER [NAME..]")
    PROGRAM, FOLDER = map(os.path.abspath, sys.argv[1:3])
    os.makedirs(FOLDER, exist_ok=True)
    by_name = {make.__name__.replace("_", "-"): make for make in makers}
    for name in sys.argv[3:] or by_name:
        if os.path.exists(f"{FOLDER}/{name}.tar.gz"):
            sys.exit(f"{FOLDER}/{name}.tar.gz exists, and a fixture is never made again")
        with lock_ports(), tempfile.TemporaryDirectory(prefix="kvstore-stored-") as place:
            try:
                about, lines = by_name[name](place)
                pack(name, place, about, lines)
            finally:
                while RUNNING:
                    process = RUNNING.pop()
                    process.kill()
                    process.wait()


if __name__ == "__main__":
    ones = [one_stopped, one_damaged, one_compressed, one_fields, one_blobs, one_killed, one_transactions]
    threes = [three_stopped, three_hints, three_moving, three_purging, three_restored, three_zones, three_groups]
    ones += [one_grace, one_watched, one_runs, one_runs_transactions, one_receipts]
    starts = [three_waiting, three_readdressed, three_reforming]
    main([*ones, *threes, three_history, three_mistyped, three_starting, three_repairing, *starts])
