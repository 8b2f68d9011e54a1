"""The rows deeprate, for writes to a large store, and deepbytes, for a deeper tree of small memtables."""

import base64
import contextlib
import http.client
import itertools
import json
import random
import statistics
import time
from collections.abc import Iterable, Iterator
from dataclasses import replace

import kvrocks
from kvstore_nodes import Node, on_server_core
from processes import Skipped, exchange, rust_program, wait_until_idle
from results import Results, print_table, say
from settings import Settings
from ycsb_client import Client, Report

KEY_BYTES, VALUE_BYTES = 20, 1000
# Compaction counts as finished after this long without a write.
QUIET_S = 1.0

BYTES_MEMTABLE_KB = 256
BATCH_ROWS = 50
# The writer of deepbytes waits while level 0 has more tables, so that their number does not depend on the machine.
L0_FILES_MAX = 5
ZIPF_EXPONENT = 0.99
MEMTABLES = f"data, in memtables of {BYTES_MEMTABLE_KB} KB"
RANDOM_LOAD, UNIFORM, ZIPFIAN, ORDERED_LOAD, SEQUENCES, SMALL = (
    f"bytes written to tables per byte: {work}"
    for work in [
        "load in random order",
        "then as many uniform overwrites",
        "Zipfian overwrites instead",
        "load in key order",
        "load of three ascending sequences",
        "uniform overwrites of a tenth of the data",
    ]
)
SPACE = [f"tables ÷ live data during uniform overwrites: {figure}" for figure in ("mean", "peak")]

# Kvrocks gets the default memtable of kvstore. The cache is small, so that scans are cold.
KVROCKS_MEMTABLES = ["rocksdb.write_buffer_size=64", "rocksdb.max_write_buffer_number=4"]
SMALL_CACHE = ["CACHE_SIZE=64MB"]
SCANS, SCAN_ROWS = 500, 20
EMPTY_PUTS, LARGE_PUTS = "empty store: PUTs/s", "large store: PUTs/s"
LARGE_DATA = "large store: data, MB"
LARGE_STORE = [
    LARGE_DATA,
    "large store: rows/s of the load, in random order",
    LARGE_PUTS,
    "large store: longest wait of a PUT, ms",
]
SCAN_MISSES = f"large store: cache misses of a cold scan of {SCAN_ROWS} rows"

FIGURES = {
    "deepbytes": [MEMTABLES, RANDOM_LOAD, UNIFORM, ZIPFIAN, ORDERED_LOAD, SEQUENCES, SMALL, *SPACE],
    "deeprate": [EMPTY_PUTS, *LARGE_STORE, SCAN_MISSES],
}


class Writer:
    """Writes values that do not compress to one node."""

    def __init__(self, node: Node, connection: http.client.HTTPConnection) -> None:
        self.node = node
        self.connection = connection
        self.values = [base64.b64encode(random.randbytes(VALUE_BYTES * 3 // 4)).decode() for _ in range(10_000)]
        # The length of all tables after each batch of the last call of `write`.
        self.table_bytes: list[int] = []

    def metrics(self) -> dict[str, int]:
        return dict(json.loads(exchange(self.connection, "GET", "/metrics", None)))

    def written_bytes(self) -> int:
        metrics = self.metrics()
        if "flushed_bytes" not in metrics:
            raise Skipped("this version does not count the bytes that it writes to tables")
        return metrics["flushed_bytes"] + metrics["compacted_bytes"]

    def write(self, keys: list[int]) -> float:
        """Returns the bytes written to tables for each byte of keys and values, until the compactions end."""
        before = self.written_bytes()
        self.table_bytes = []
        for start in range(0, len(keys), BATCH_ROWS):
            batch = keys[start : start + BATCH_ROWS]
            items = [f'{{"key":"{key:0{KEY_BYTES}}","value":"{random.choice(self.values)}"}}' for key in batch]
            exchange(self.connection, "POST", "/batch", f'{{"items":[{",".join(items)}]}}'.encode())
            while (metrics := self.metrics())["l0_files"] > L0_FILES_MAX:
                time.sleep(0.005)
            self.table_bytes.append(metrics["sstable_bytes"])
        wait_until_idle([self.node.process], QUIET_S)
        return (self.written_bytes() - before) / (len(keys) * (KEY_BYTES + VALUE_BYTES))


@contextlib.contextmanager
def new_writer(settings: Settings, program: str) -> Iterator[Writer]:
    with on_server_core(settings, program, env=[f"MEMTABLE_SIZE={BYTES_MEMTABLE_KB}KB"]) as [node]:
        connection = http.client.HTTPConnection("127.0.0.1", node.port, timeout=settings.timeout)
        with contextlib.closing(connection):
            yield Writer(node, connection)


def bytes_figures(settings: Settings, program: str) -> Iterable[tuple[str, float]]:
    random.seed(1)
    count = settings.deep_memtables * BYTES_MEMTABLE_KB * 1024 // (KEY_BYTES + VALUE_BYTES)
    keys = random.sample(range(count), count)
    yield MEMTABLES, settings.deep_memtables
    with new_writer(settings, program) as writer:
        yield RANDOM_LOAD, writer.write(keys)
        yield UNIFORM, writer.write(random.choices(keys, k=count))
        ratios = [size / (count * (KEY_BYTES + VALUE_BYTES)) for size in writer.table_bytes]
        yield from zip(SPACE, [statistics.mean(ratios), max(ratios)])
    with new_writer(settings, program) as writer:
        writer.write(keys)
        weights = list(itertools.accumulate(rank**-ZIPF_EXPONENT for rank in range(1, count + 1)))
        yield ZIPFIAN, writer.write(random.choices(keys, cum_weights=weights, k=count))
    with new_writer(settings, program) as writer:
        yield ORDERED_LOAD, writer.write(sorted(keys))
    with new_writer(settings, program) as writer:
        yield SEQUENCES, writer.write([at % 3 * count + at for at in range(count)])
    with new_writer(settings, program) as writer:
        tenth = keys[: count // 10]
        writer.write(tenth)
        yield SMALL, writer.write(random.choices(tenth, k=len(tenth)))


def new_client(settings: Settings, protocol: str, port: int) -> Client:
    records = settings.deep_mb * 1_000_000 // VALUE_BYTES
    return Client(rust_program("ycsb", settings.dir), protocol, [port], records, VALUE_BYTES, settings.timeout)


def put_random_keys(client: Client, seconds: int) -> Report:
    return client.run(read_percent=0, options="uniform", seconds=seconds, seed=1)


def empty_store_rate(settings: Settings, protocol: str, port: int) -> float:
    return put_random_keys(new_client(settings, protocol, port), settings.seconds).rate


def large_store_figures(settings: Settings, protocol: str, port: int) -> list[float]:
    client = new_client(settings, protocol, port)
    load_rate = client.records / client.load().seconds
    puts = put_random_keys(client, settings.deep_seconds)
    return [settings.deep_mb, load_rate, puts.rate, puts.max_ms]


def scan_misses(node: Node) -> float:
    def misses() -> int:
        return int(node.metrics()["cache_misses"])

    wait_until_idle([node.process], QUIET_S)
    before = misses()
    for _ in range(SCANS):
        node.request("GET", f"/scan?start=user{random.getrandbits(64):016x}&limit={SCAN_ROWS}")
    return (misses() - before) / SCANS


def measure_empty_stores(settings: Settings, results: Results) -> None:
    for _ in range(settings.rounds):
        for name, program in settings.builds().items():
            cluster = on_server_core(settings, program, env=SMALL_CACHE)
            with results.measuring(name, [EMPTY_PUTS]), cluster as [node]:
                results.add(name, EMPTY_PUTS, empty_store_rate(settings, "http", node.port))
        with results.measuring("kvrocks", [EMPTY_PUTS]), kvrocks.server(settings, []) as server:
            results.add("kvrocks", EMPTY_PUTS, empty_store_rate(settings, "resp", server.port))


def measure_large_stores(settings: Settings, results: Results) -> None:
    for name, program in settings.builds().items():
        say(f"loading {settings.deep_mb} MB into {name}")
        cluster = on_server_core(settings, program, env=SMALL_CACHE)
        with results.measuring(name, [*LARGE_STORE, SCAN_MISSES]), cluster as [node]:
            results.add_all(name, LARGE_STORE, large_store_figures(settings, "http", node.port))
            results.add(name, SCAN_MISSES, scan_misses(node))
    say(f"loading {settings.deep_mb} MB into kvrocks")
    with results.measuring("kvrocks", LARGE_STORE), kvrocks.server(settings, []) as server:
        results.add_all("kvrocks", LARGE_STORE, large_store_figures(settings, "resp", server.port))


def run(settings: Settings, results: Results) -> None:
    if "deepbytes" in settings.rows:
        for name, program in settings.builds().items():
            with results.measuring(name, FIGURES["deepbytes"]):
                for figure, value in bytes_figures(settings, program):
                    results.add(name, figure, value)
    if "deeprate" in settings.rows:
        same_memtables = replace(settings, kvrocks=KVROCKS_MEMTABLES + settings.kvrocks)
        measure_empty_stores(same_memtables, results)
        measure_large_stores(same_memtables, results)
    lines = [(figure, "") for row, figures in FIGURES.items() if row in settings.rows for figure in figures]
    print_table("A deep tree", results, [*settings.builds(), "kvrocks"], lines)
