#!/usr/bin/env python3
"""Measures what compression saves and costs, and a node with too many indexes for its memory or with very many tables.

    benches/compare/tables.py target/release/kvstore [documents] [puts] [memory] [many]

`documents` needs RocksDB's `ldb`, `puts` needs valgrind, and `memory` needs 15 GB in TMPDIR. `many` has about as many
tables as a shard of a terabyte, each of 64 KB, and shows the time of a start and the waits of GETs beside PUTs.
"""

import contextlib
import json
import random
import re
import statistics
import subprocess
import sys
import tempfile
import time
import uuid
from collections.abc import Iterator, Sequence
from pathlib import Path

from instructions import Connection
from kvstore_nodes import Launch, Node
from processes import CLIENT_CORE, SERVER_CORE, cpu_seconds, output_of, peak_memory_mib, running, wait_until_idle

MIB = 1 << 20
SETTINGS = ["off", "lz4"]
DOCUMENTS = 300_000
GETS = 20_000
GET_ROUNDS = 15
PUTS = 96_000
MEMORY_KEYS = 90_000_000
MANY_DATA = "-keys 1000000 -value-size 1000"
STARTS = 3
WORDS = "order parcel invoice delivery customer please before after door call leave office morning return gift"


def bytes_read(node: Node) -> int:
    return int(Path(f"/proc/{node.process.pid}/io").read_text().partition("read_bytes:")[2].split()[0])


def cpu_us_per_get(node: Node, keys: int, seed: int) -> float:
    before = cpu_seconds([node.process])
    node.bench(f"-workload get -keys {keys} -n {GETS} -c 64 -seed {seed}")
    return 1e6 * (cpu_seconds([node.process]) - before) / GETS


@contextlib.contextmanager
def start(program: str, data: Path, env: Sequence[str], launcher: Sequence[str] = ()) -> Iterator[Node]:
    with contextlib.ExitStack() as stack:
        yield Launch(program, env=env, launcher=launcher).start_node(stack, data)


def document(rng: random.Random) -> str:
    """Returns an order of about 650 bytes."""
    customer = rng.randrange(10**6)
    order = {
        "id": str(uuid.UUID(int=rng.getrandbits(128))),
        "created_at": f"2025-{rng.randint(1, 12):02}-{rng.randint(1, 28):02}T{rng.randrange(24):02}:00:00Z",
        "status": rng.choice(["open", "paid", "shipped", "returned"]),
        "customer": {"id": customer, "email": f"user{customer}@example.com", "postcode": rng.randrange(10**5)},
        "items": [
            {"sku": f"SKU-{rng.randrange(10**6)}", "quantity": rng.randint(1, 5), "price": rng.randrange(10**4) / 100}
            for _ in range(6)
        ],
        "note": " ".join(rng.choices(WORDS.split(), k=23)),
    }
    return json.dumps(order, separators=(",", ":"))


def documents(program: str, folder: Path) -> None:
    rng = random.Random(1)
    rows = [(f"bench:{number:08}", document(rng)) for number in range(DOCUMENTS)]
    print(f"documents: {sum(len(key) + len(value) for key, value in rows) / MIB:.1f} MiB")
    lines = "".join(f"{key} ==> {value}\n" for key, value in rows)
    load = ["ldb", f"--db={folder}/rocksdb", "--create_if_missing", "load", "--disable_wal", "--compact"]
    subprocess.run(load, input=lines, text=True, check=True)
    print(f"RocksDB: {sum(file.stat().st_size for file in folder.glob('rocksdb/*.sst')) / MIB:.1f} MiB")
    with contextlib.ExitStack() as stack:
        nodes = [
            stack.enter_context(start(program, folder / setting, [f"COMPRESSION={setting}", "CACHE_SIZE=2MB"]))
            for setting in SETTINGS
        ]
        for node in nodes:
            for first in range(0, DOCUMENTS, 1000):
                items = [{"key": key, "value": value} for key, value in rows[first : first + 1000]]
                node.request("POST", "/batch", json.dumps({"items": items}).encode())
            node.run("compact -q")
        rounds = [[cpu_us_per_get(node, DOCUMENTS, seed) for node in nodes] for seed in range(GET_ROUNDS)]
        for setting, node, times in zip(SETTINGS, nodes, zip(*rounds, strict=True), strict=True):
            cpu = f"{statistics.median(times):.1f} µs of CPU per GET ({min(times):.1f} to {max(times):.1f})"
            print(f"{setting}: {node.metrics()['sstable_bytes'] / MIB:.1f} MiB, {cpu}")


def puts(program: str, folder: Path) -> None:
    for setting in SETTINGS:
        rng = random.Random(1)
        env = [f"COMPRESSION={setting}", "MEMTABLE_SIZE=4MB", "IO_BACKEND=epoll"]
        with start(program, folder / setting, env, ["valgrind", "--tool=callgrind"]) as node:
            connection = Connection(node.port)
            for _ in range(PUTS // 64):
                heads = [
                    f"PUT /kv/{rng.randrange(10**9)} HTTP/1.1\r\nHost: localhost\r\nContent-Length: 650\r\n\r\n"
                    for _ in range(64)
                ]
                connection.socket.sendall(b"".join(head.encode() + rng.randbytes(650) for head in heads))
                for _ in heads:
                    connection.answer()
            wait_until_idle([node.process], quiet_s=1)
            compactions = node.metrics()["compactions"]
            node.stop()
        [count] = re.findall(r"Collected : (\d+)", node.log.read_text())
        print(f"{setting}: {int(count) // PUTS} instructions per PUT of 650 random bytes, {compactions} compactions")


def report_memory(node: Node, keys: int, when: str) -> None:
    wait_until_idle([node.process], quiet_s=1)
    read_before = bytes_read(node)
    cpu_us = cpu_us_per_get(node, keys, seed=1000)
    read_bytes = (bytes_read(node) - read_before) // GETS
    tables, pinned, unpinned = (
        node.metrics()[name] // MIB for name in ["sstable_bytes", "index_bytes", "unpinned_index_bytes"]
    )
    print(
        f"{keys} keys {when}: peak {peak_memory_mib(node.process):.0f} MiB; {node.metrics()['sstables']} tables of "
        f"{tables} MiB, {pinned} pinned, {unpinned} not; a GET reads {read_bytes} bytes in {cpu_us:.0f} µs of CPU"
    )


def memory(program: str, folder: Path) -> None:
    with start(program, folder / "data", ["MEMORY_LIMIT=96MB"]) as node:
        # Random overwrites follow the load, so that the levels overlap.
        node.bench(f"-workload batch -keys {MEMORY_KEYS} -load -batch-size 1000 -n 1000 -c 4 -t 0")
        report_memory(node, MEMORY_KEYS, "after the load")
    with start(program, folder / "data", ["MEMORY_LIMIT=96MB"]) as node:
        report_memory(node, MEMORY_KEYS, "after a restart")
        print(node.run("status"), end="")


def many(program: str, folder: Path) -> None:
    with start(program, folder / "data", []) as node:
        node.bench(f"-workload batch {MANY_DATA} -load -n 1 -t 0")
    small_tables = ["MEMTABLE_SIZE=64KB"]
    with start(program, folder / "data", small_tables, SERVER_CORE) as node:
        node.run("compact -q")
    start_times = []
    for _ in range(STARTS):
        began = time.monotonic()
        with start(program, folder / "data", small_tables, SERVER_CORE):
            start_times.append(time.monotonic() - began)
    with start(program, folder / "data", small_tables, SERVER_CORE) as node:
        print(f"{node.metrics()['sstables']} tables: a start takes {statistics.median(start_times):.1f} s")
        bench = [*CLIENT_CORE, program, "bench", "-o", "json", "-z", "30s", *MANY_DATA.split(), node.address]
        with running([*bench, "-workload", "put", "-rate", "2000"], folder / "puts.log"):
            waits = json.loads(output_of([*bench, "-workload", "get", "-rate", "1000"]))["totals"]["response"]
        p99, p999, longest = (waits[name] / 1e6 for name in ["p99_ns", "p999_ns", "max_ns"])
        print(f"GETs beside PUTs: p99 {p99:.1f} ms, p99.9 {p999:.1f} ms, longest {longest:.1f} ms")


def main() -> None:
    parts = {"documents": documents, "puts": puts, "memory": memory, "many": many}
    if len(sys.argv) < 2 or not set(sys.argv[2:]) <= set(parts):
        sys.exit(__doc__)
    for name in sys.argv[2:] or parts:
        with tempfile.TemporaryDirectory() as folder:
            parts[name](str(Path(sys.argv[1]).resolve()), Path(folder))


if __name__ == "__main__":
    main()
