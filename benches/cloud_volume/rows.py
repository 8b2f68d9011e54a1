"""The rows of cloud.py, which benches/README.md describes. Each returns its figures by name."""

import math
import time
from collections.abc import Callable
from dataclasses import dataclass, replace

from processes import output_of
from results import say
from ycsb import WORKLOADS
from ycsb_client import Report

from cloud_volume.servers import Setup, Store

# The number of keys in a /mget of benches/ycsb.rs.
MGET_KEYS = 100
# A cache is warm once a key takes fewer disk reads than this, or once a step of the warm-up has hardly lowered them.
WARM_READS_PER_KEY = 0.003
WARM_UP_GAIN_MIN = 0.03
# The length of a measurement of the state before a compaction or restart.
BASELINE_S = 3
# The default distribution of benches/ycsb.rs has no option.
ZIPFIAN = ""
# An import adds the number of records divided by this.
IMPORT_DIVISOR = 3

Figures = dict[str, float]


def saved_row(row: str) -> str:
    """Returns the name that a row has in a file of samples, and in benches/compare.sh."""
    return f"cloud{row}"


def saved_figure(row: str, figure: str) -> str:
    return f"{saved_row(row)} {figure}"


class DiskUse:
    """Counts the transfers of a store from now on. Rates are those of its first volume."""

    def __init__(self, store: Store) -> None:
        self.store = store
        self.reads = store.disk_reads()
        self.traffic = store.volumes[0].traffic()

    def figures(self, report: Report) -> Figures:
        say(f"responses in each second: {report.by_second}")
        traffic = self.store.volumes[0].traffic() - self.traffic
        return {
            "requests/s": report.rate,
            "disk reads per 100 requests": 100 * (self.store.disk_reads() - self.reads) / report.requests,
            "disk operations/s": (traffic.reads + traffic.writes) / report.seconds,
            "% of the disk's MB/s": 100 * traffic.total_mb / report.seconds / self.store.settings.mb_per_s,
        }


def warm_up(store: Store, distribution: str = "uniform") -> None:
    """Reads until the caches gain no more, and then applies the limits of the volumes."""
    if not store.is_kvrocks:
        store.wait_until_healthy()
    keys = store.client.records // 10
    if distribution == "uniform" and not store.is_kvrocks:
        options = f"uniform mget connections=8 requests={keys // MGET_KEYS}"
    else:
        options = f"{distribution} requests={keys}"
    previous_reads = math.inf
    while True:
        before = store.disk_reads()
        store.client.run(100, options)
        reads = store.disk_reads() - before
        if reads < keys * WARM_READS_PER_KEY or reads > previous_reads * (1 - WARM_UP_GAIN_MIN):
            break
        previous_reads = reads
    say(f"warm, with {100 * reads / keys:.1f} disk reads per 100 keys")
    store.apply_limits()


def uniform_at(store: Store, rate: int) -> str:
    return f"uniform {store.settings.scaled(rate)}"


def at_full_speed(store: Store, read_percent: int, options: str) -> Figures:
    disk = DiskUse(store)
    report = store.client.run(read_percent, options, store.settings.seconds)
    return disk.figures(report) | {"p99 ms": report.p99_ms}


def waits(report: Report) -> Figures:
    return {"p50 ms": report.p50_ms, "worst p99 of 5 s, ms": report.worst_p99_ms, "longest wait, ms": report.max_ms}


def write_latencies(report: Report) -> Figures:
    return {"writes: p50 ms": report.write_p50_ms, "writes: p99 ms": report.write_p99_ms}


def latencies(report: Report) -> Figures:
    return write_latencies(report) | {"reads: p50 ms": report.read_p50_ms, "reads: p99 ms": report.read_p99_ms}


def prefixed(prefix: str, figures: Figures) -> Figures:
    return {f"{prefix} {name}": value for name, value in figures.items()}


def uniform(store: Store) -> Figures:
    if store.is_kvrocks:
        # Reading the tables within the server's memory limit fills its page cache.
        output_of([*store.launcher, "find", str(store.volumes[0].path), "-name", "*.sst", "-exec", "cksum", "{}", "+"])
    warm_up(store)
    return at_full_speed(store, 100, "uniform")


def ycsb(store: Store) -> Figures:
    warm_up(store, distribution=ZIPFIAN)
    figures: Figures = {}
    for workload in WORKLOADS.values():
        figures |= prefixed(f"{workload.name}:", at_full_speed(store, workload.read_percent, ""))
    return figures


def active(store: Store) -> Figures:
    def measure(run: Callable[[], Report]) -> Figures:
        disk = DiskUse(store)
        misses = 0 if store.is_kvrocks else store.cache_misses()
        report = run()
        figures = disk.figures(report) | {"p99 ms": report.p99_ms}
        if not store.is_kvrocks:
            figures["misses per 100 requests"] = 100 * (store.cache_misses() - misses) / report.requests
        return figures

    def import_other_keys() -> None:
        replace(client, records=client.records // IMPORT_DIVISOR).load(first=client.records)

    client, seconds = store.client, store.settings.seconds
    warm_up(store, distribution="active")
    figures = prefixed("reads:", measure(lambda: client.run(100, "active", seconds)))
    figures |= prefixed("5 % writes:", measure(lambda: client.run(95, "active", seconds)))
    return figures | prefixed("import:", measure(lambda: client.run_during(100, "active", import_other_keys)))


def compaction(store: Store) -> Figures:
    def compact() -> None:
        # The writes alone would take a minute to cause a compaction.
        store.command("compact -q")
        time.sleep(store.settings.seconds)

    warm_up(store)
    options = uniform_at(store, 20_000)
    before = store.client.run(80, options, BASELINE_S)
    disk = DiskUse(store)
    report = store.client.run_during(80, options, compact)
    return {"before: p50 ms": before.p50_ms, "before: p99 ms": before.p99_ms} | waits(report) | disk.figures(report)


def restart(store: Store) -> Figures:
    warm_up(store)
    full_rate = store.client.run(100, "uniform", BASELINE_S).rate
    (server,) = store.nodes
    server.stop()
    began = time.monotonic()
    server.start()
    server.wait_for_all_replicas()
    start_s = time.monotonic() - began
    disk = DiskUse(store)
    seconds = store.settings.seconds
    report = store.client.run(100, "uniform", seconds)
    fast_seconds = [second for second, count in enumerate(report.by_second, start=1) if count >= full_rate / 2]
    return {
        "before: requests/s": full_rate,
        "s until it serves": start_s,
        "s until half of the rate": start_s + min(fast_seconds, default=math.inf),
        f"requests in second {seconds}": report.by_second[seconds - 1],
    } | disk.figures(report)


def rolling(store: Store) -> Figures:
    def restart_each() -> None:
        # The client connects to all members first.
        time.sleep(1)
        for server in store.servers:
            store.restart(server)
        time.sleep(store.settings.seconds)

    store.load_cluster()
    warm_up(store)
    options = uniform_at(store, 8000)
    before = store.client.run(95, options, BASELINE_S)
    disk = DiskUse(store)
    report = store.client.run_during(95, options, restart_each)
    figures = {"before: p99 ms": before.p99_ms, "requests repeated at another member": report.retries}
    return figures | waits(report) | disk.figures(report)


def baseline(store: Store, read_percent: int, options: str) -> Report:
    """Applies the limits and runs briefly, because the first writes of a quiet node also make its logs grow."""
    store.client.run(read_percent, options, BASELINE_S)
    store.apply_limits()
    return store.client.run(read_percent, options, BASELINE_S)


def background(store: Store) -> Figures:
    options = uniform_at(store, 1000)
    before = prefixed("before,", write_latencies(baseline(store, 50, options)))
    disk = DiskUse(store)
    report = store.client.run_during(50, options, lambda: store.command("compact -q"))
    return before | latencies(report) | {"compaction, s": report.seconds} | disk.figures(report)


def mget(store: Store) -> Figures:
    options = uniform_at(store, 3000)
    figures = prefixed("before,", write_latencies(baseline(store, 0, options)))

    def write() -> None:
        writes = store.client.run(0, options, store.settings.seconds)
        figures.update({"writes/s": writes.rate} | write_latencies(writes))

    disk = DiskUse(store)
    reads = store.client.run_during(100, "uniform mget connections=4", write)
    return figures | {"keys read/s": reads.rate * MGET_KEYS} | disk.figures(reads)


def logs(store: Store) -> Figures:
    # With few connections, reads would wait in the client behind slow writes.
    options = f"{uniform_at(store, 5000)} connections=256"
    baseline(store, 20, options)
    disk = DiskUse(store)
    report = store.client.run(20, options, store.settings.seconds)
    return latencies(report) | disk.figures(report)


def load(store: Store) -> Figures:
    (volume,) = store.volumes
    began, before = time.monotonic(), volume.traffic()
    report = store.client.load()
    say(f"batches in each second: {report.by_second}")
    idle_at = volume.wait_until_idle()
    traffic = volume.traffic() - before
    return {
        "MB written": traffic.written_mb,
        "MB read": traffic.read_mb,
        "s until acknowledged": report.seconds,
        "s until idle": idle_at - began,
        "longest pause, ms": report.longest_pause_ms,
    }


def burst(store: Store) -> Figures:
    (volume,) = store.volumes
    volume.wait_until_idle()
    before = volume.traffic()
    store.command("bench -quiet -cpus 1 -workload put -value-size 100 -c 1 -n 1000")
    volume.wait_until_idle()
    return {"MB written": (volume.traffic() - before).written_mb}


@dataclass(frozen=True)
class Row:
    measure: Callable[[Store], Figures]
    setup: Setup
    has_kvrocks: bool = False


LARGE_CACHE = Setup(500, env=("CACHE_SIZE=2GB",))
EIGHT_CORES = Setup(1000, cores=8, env=("CACHE_SIZE=8MB",))
CLUSTER = Setup(400, members=3, env=("CACHE_SIZE=1GB", "CLUSTER_CONSISTENCY=quorum"), starts_empty=True)
ROWS = {
    "uniform": Row(uniform, Setup(1500, memory_mb=4096), has_kvrocks=True),
    "ycsb": Row(ycsb, Setup(1500, memory_mb=512), has_kvrocks=True),
    "active": Row(active, Setup(600, memory_mb=256, value_bytes=200), has_kvrocks=True),
    "compaction": Row(compaction, LARGE_CACHE),
    "restart": Row(restart, LARGE_CACHE),
    "rolling": Row(rolling, CLUSTER),
    "background": Row(background, EIGHT_CORES),
    "mget": Row(mget, Setup(500, env=("CACHE_SIZE=8MB",))),
    "logs": Row(logs, EIGHT_CORES),
    "load": Row(load, Setup(1500, memory_mb=512, starts_empty=True, starts_limited=True), has_kvrocks=True),
    "load4g": Row(load, Setup(1500, memory_mb=4096, starts_empty=True, starts_limited=True), has_kvrocks=True),
    "burst": Row(burst, Setup(0, starts_empty=True, starts_limited=True)),
}
