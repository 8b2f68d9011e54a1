"""The rows ycsbload, ycsba, ycsbb, ycsbc and ycsbp99: more data than memory, beside Kvrocks."""

import contextlib
import json
import os
import signal
import time
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from functools import partial
from pathlib import Path

import cgroup
import kvrocks
import kvstore_nodes
from processes import CLIENT_CORE, Process, bytes_written, cpu_seconds, output_of, require, wait_until_idle
from results import Results, Run, print_table, say
from settings import Settings

# The size of a value in benches/ycsb.rs.
VALUE_BYTES = 1000
FIXED_RATE = 2000
# Compaction counts as finished after this long without a write.
QUIET_S = 1.0


@dataclass(frozen=True)
class Workload:
    name: str
    read_percent: int

    def figures(self) -> list[str]:
        return [f"{self.name}: {unit}" for unit in ("requests/s", "p99 ms", "CPU µs", "client's CPU, %")]


# Those with fewer writes come first, so that none inherits the compactions of a heavier one.
WORKLOADS = {"ycsbc": Workload("YCSB C", 100), "ycsbb": Workload("YCSB B", 95), "ycsba": Workload("YCSB A", 50)}
DATA, MEMORY, LOAD_RATE = "data, MB", "memory, MiB", "load: MB/s until compactions end"
LOAD = ["load: MB/s", LOAD_RATE, "load: CPU µs per record", "load: bytes written per byte"]
COMPACTING = [f"{FIXED_RATE:,} requests/s while compacting: {unit}" for unit in ("p50 ms", "p99 ms", "MB/s written")]
FIGURES = {
    "ycsbload": LOAD,
    **{row: WORKLOADS[row].figures() for row in sorted(WORKLOADS)},
    "ycsbp99": COMPACTING,
}


def client_program(folder: Path) -> str:
    program = folder / "ycsb"
    source = Path(__file__).parent.parent / "ycsb.rs"
    if not program.exists() or program.stat().st_mtime < source.stat().st_mtime:
        require("rustc")
        output_of(["rustc", "--edition", "2024", "-O", str(source), "-o", str(program)])
    return str(program)


def clients_cpu_seconds() -> float:
    """Returns the CPU time of all child processes that have ended."""
    times = os.times()
    return times.children_user + times.children_system


@dataclass(frozen=True)
class Store:
    """A running server. Each measurement returns the values of its figures, in their order."""

    settings: Settings
    process: Process
    protocol: str
    port: int
    begin_compaction: Callable[[], object]

    @property
    def records(self) -> int:
        return self.settings.ycsb_mb * 1_000_000 // VALUE_BYTES

    def client(self, *work: str | int) -> Run:
        words = [self.protocol, self.port, self.records, self.settings.timeout, *work]
        report = json.loads(output_of([*CLIENT_CORE, client_program(self.settings.dir), *map(str, words)]))
        requests = report["requests"]
        return Run(requests / report["seconds"], report["p50_ms"], report["p99_ms"], requests=requests)

    @contextlib.contextmanager
    def turn(self) -> Iterator[None]:
        """A server is suspended between its turns, so that it can put off no compaction until another is measured."""
        self.process.send_signal(signal.SIGCONT)
        try:
            yield
        finally:
            self.process.send_signal(signal.SIGSTOP)

    def load(self) -> list[float]:
        megabytes = self.settings.ycsb_mb
        began = time.monotonic()
        self.client("load")
        acknowledged_s = time.monotonic() - began
        wait_until_idle([self.process], QUIET_S)
        compacted_s = time.monotonic() - began - QUIET_S
        cpu_us = cpu_seconds([self.process]) * 1e6 / self.records
        amplification = bytes_written(self.process) / 1e6 / megabytes
        return [megabytes / acknowledged_s, megabytes / compacted_s, cpu_us, amplification]

    def at_full_speed(self, workload: Workload, seed: int) -> list[float]:
        seconds = self.settings.ycsb_seconds
        server_before, client_before = cpu_seconds([self.process]), clients_cpu_seconds()
        run = self.client("run", workload.read_percent, seconds, seed)
        assert run.requests, "the client fails if it has sent nothing"
        cpu_us = (cpu_seconds([self.process]) - server_before) * 1e6 / run.requests
        client_percent = (clients_cpu_seconds() - client_before) * 100 / seconds
        return [run.requests_per_s, run.p99_ms, cpu_us, client_percent]

    def while_compacting(self, seed: int) -> list[float]:
        """Asks for a full compaction, because the writes of a short measurement might cause none."""
        self.begin_compaction()
        began, written_before = time.monotonic(), bytes_written(self.process)
        run = self.client("run", WORKLOADS["ycsba"].read_percent, self.settings.ycsb_seconds, seed, FIXED_RATE)
        written_mb = (bytes_written(self.process) - written_before) / 1e6
        return [run.p50_ms, run.p99_ms, written_mb / (time.monotonic() - began)]


def start(settings: Settings, name: str, stack: contextlib.ExitStack) -> Store:
    launcher = stack.enter_context(cgroup.memory_limit(settings.memory_mb))
    if program := settings.builds().get(name):
        node = stack.enter_context(kvstore_nodes.cluster(settings, program, launcher=launcher))
        return Store(settings, node.processes[0], "http", node.port, partial(node.request, "POST", "/compact"))
    server = stack.enter_context(kvrocks.server(settings, launcher))
    return Store(settings, server.process, "resp", server.port, partial(server.command, "COMPACT"))


def take_turns(settings: Settings, results: Results, stores: dict[str, Store]) -> None:
    # Each round has a new seed, or it would find the keys of the last one in the cache.
    seed = 1
    for row, workload in WORKLOADS.items():
        if row not in settings.rows:
            continue
        say(workload.name)
        for _ in range(settings.rounds):
            seed += 1
            for name, store in stores.items():
                with results.measuring(name, workload.figures()), store.turn():
                    results.add_all(name, workload.figures(), store.at_full_speed(workload, seed))
    if "ycsbp99" in settings.rows:
        for name, store in stores.items():
            with results.measuring(name, COMPACTING), store.turn():
                results.add_all(name, COMPACTING, store.while_compacting(seed + 1))


def run(settings: Settings, results: Results) -> None:
    names = [*settings.builds(), "kvrocks"]
    figures = [figure for row in FIGURES if row in settings.rows for figure in FIGURES[row]]
    with contextlib.ExitStack() as stack:
        stores = {}
        for name in names:
            with results.measuring(name, figures):
                # The client is built first, so that the build does not count as part of the load.
                client_program(settings.dir)
                store = start(settings, name, stack)
                say(f"loading {settings.ycsb_mb} MB into {name}")
                with store.turn():
                    results.add_all(name, [DATA, MEMORY], [settings.ycsb_mb, settings.memory_mb])
                    results.add_all(name, LOAD, store.load())
                    # These reads only fill the caches.
                    store.at_full_speed(WORKLOADS["ycsbc"], seed=1)
                stores[name] = store
        take_turns(settings, results, stores)
    title = f"{settings.ycsb_mb} MB in {settings.memory_mb} MiB of memory"
    print_table(title, results, names, [(figure, "") for figure in figures])
