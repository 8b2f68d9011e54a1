"""The rows ycsbload, ycsba, ycsbb, ycsbc and ycsbp99: more data than memory, beside Kvrocks."""

import contextlib
import os
import signal
import statistics
import time
import zlib
from collections.abc import Iterator
from dataclasses import dataclass

import cgroup
import kvrocks
from kvstore_nodes import Node, on_server_core
from processes import (
    Process,
    Skipped,
    bytes_written,
    cpu_seconds,
    rust_program,
    wait_until_idle,
)
from results import Results, print_table, say
from settings import Settings
from ycsb_client import Client

VALUE_BYTES = 1000
FIXED_RATE = 2000
# Compaction counts as finished after this long without a write.
QUIET_S = 1.0
# A run with writes that sees fewer compactions end gets a warning.
COMPACTIONS_MIN = 3
# The values of max-io-mb with which Kvrocks is tried while it compacts.
KVROCKS_IO_LIMITS = (kvrocks.AMPLE_IO_MB, 50, 25, 10)


@dataclass(frozen=True)
class Workload:
    name: str
    read_percent: int

    @property
    def has_writes(self) -> bool:
        return self.read_percent < 100

    def figures(self) -> list[str]:
        units = ["requests/s", "p99 ms", "CPU µs", "client's CPU, %"]
        if self.has_writes:
            units += ["p99 ms of the worst turn", "seconds", "MB of updates", "compactions ended"]
        return [f"{self.name}: {unit}" for unit in units]


# Those with fewer writes come first, so that none inherits the compactions of a heavier one.
WORKLOADS = {"ycsbc": Workload("YCSB C", 100), "ycsbb": Workload("YCSB B", 95), "ycsba": Workload("YCSB A", 50)}
DATA, MEMORY, LOAD_RATE = "data, MB", "memory, MiB", "load: MB/s until compactions end"
AMPLIFICATION = "load: bytes written per byte"
LOAD = ["load: MB/s", LOAD_RATE, "load: CPU µs per record", AMPLIFICATION]
COMPACTING = [f"{FIXED_RATE:,} requests/s while compacting: {unit}" for unit in ("p50 ms", "p99 ms", "MB/s written")]
IO_LIMIT = f"{FIXED_RATE:,} requests/s while compacting: best `max-io-mb`"
FIGURES = {
    "ycsbload": LOAD,
    **{row: WORKLOADS[row].figures() for row in sorted(WORKLOADS)},
    "ycsbp99": [*COMPACTING, IO_LIMIT],
}


def seed_of(work: str, turn: int) -> int:
    """Each turn has a new seed, or it would find the keys of the last one in the cache. All stores get the same."""
    return zlib.crc32(f"{work} {turn}".encode())


def clients_cpu_seconds() -> float:
    """Returns the CPU time of all child processes that have ended."""
    times = os.times()
    return times.children_user + times.children_system


@dataclass(frozen=True)
class Turn:
    requests: int
    seconds: float
    p99_ms: float
    server_cpu_s: float
    client_cpu_s: float
    updated_mb: float
    compactions: int


@dataclass(frozen=True)
class Store:
    """A running server. A list of values is in the order of its figures."""

    settings: Settings
    process: Process
    protocol: str
    server: Node | kvrocks.Server

    @property
    def records(self) -> int:
        return self.settings.ycsb_mb * 1_000_000 // VALUE_BYTES

    def client(self) -> Client:
        program = rust_program("ycsb", self.settings.dir)
        return Client(program, self.protocol, [self.server.port], self.records, VALUE_BYTES, self.settings.timeout)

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
        self.client().load()
        acknowledged_s = time.monotonic() - began
        wait_until_idle([self.process], QUIET_S)
        compacted_s = time.monotonic() - began - QUIET_S
        cpu_us = cpu_seconds([self.process]) * 1e6 / self.records
        amplification = bytes_written(self.process) / 1e6 / megabytes
        return [megabytes / acknowledged_s, megabytes / compacted_s, cpu_us, amplification]

    def compactions(self) -> int:
        if isinstance(self.server, kvrocks.Server):
            return int(self.server.statistic("compaction_count"))
        return int(self.server.metrics()["compactions"])

    def at_full_speed(self, workload: Workload, seed: int) -> Turn:
        compactions_before = self.compactions()
        server_before, client_before = cpu_seconds([self.process]), clients_cpu_seconds()
        run = self.client().run(workload.read_percent, "", self.settings.ycsb_seconds, seed)
        return Turn(
            requests=run.requests,
            seconds=run.seconds,
            p99_ms=run.p99_ms,
            server_cpu_s=cpu_seconds([self.process]) - server_before,
            client_cpu_s=clients_cpu_seconds() - client_before,
            updated_mb=run.requests * (1 - workload.read_percent / 100) * VALUE_BYTES / 1e6,
            compactions=self.compactions() - compactions_before,
        )

    def while_compacting(self) -> dict[str, float]:
        """Asks for a full compaction, because the writes of a short measurement might cause none."""
        if isinstance(self.server, kvrocks.Server):
            return self.best_while_compacting(self.server)
        self.server.request("POST", "/compact")
        return self.at_fixed_rate(seed_of("compacting", 0))

    def best_while_compacting(self, server: kvrocks.Server) -> dict[str, float]:
        """Returns the trial with the lowest p99, among those that the compaction has outlasted."""
        server.command("CONFIG SET rocksdb.max_subcompactions 1")
        trials = []
        for number, limit in enumerate(KVROCKS_IO_LIMITS):
            server.command(f"CONFIG SET max-io-mb {limit}")
            if not server.is_compacting():
                server.command("COMPACT")
            figures = self.at_fixed_rate(seed_of("compacting", number))
            _, p99_ms, mb_per_s = figures.values()
            if server.is_compacting():
                say(f"kvrocks with max-io-mb {limit}: p99 {p99_ms:.1f} ms, {mb_per_s:.0f} MB/s written")
                trials.append(figures | {IO_LIMIT: limit})
            else:
                say(f"kvrocks with max-io-mb {limit}: the compaction ended before the turn")
        if not trials:
            raise Skipped("Kvrocks has too little data to compact for a whole turn")
        return min(trials, key=lambda figures: figures[COMPACTING[1]])

    def at_fixed_rate(self, seed: int) -> dict[str, float]:
        began, written_before = time.monotonic(), bytes_written(self.process)
        run = self.client().run(WORKLOADS["ycsba"].read_percent, str(FIXED_RATE), self.settings.ycsb_seconds, seed)
        written_mb = (bytes_written(self.process) - written_before) / 1e6
        return dict(zip(COMPACTING, [run.p50_ms, run.p99_ms, written_mb / (time.monotonic() - began)]))


def start(settings: Settings, name: str, stack: contextlib.ExitStack) -> Store:
    launcher = stack.enter_context(cgroup.memory_limit(settings.memory_mb))
    if program := settings.builds().get(name):
        [node] = stack.enter_context(on_server_core(settings, program, launcher=launcher))
        return Store(settings, node.process, "http", node)
    server = stack.enter_context(kvrocks.server(settings, launcher))
    return Store(settings, server.process, "resp", server)


def progress(settings: Settings, workload: Workload, turns: list[Turn]) -> float:
    """Returns the share of a run that these turns make up."""
    if not workload.has_writes:
        return len(turns) / settings.rounds
    updated_mb, seconds = sum(turn.updated_mb for turn in turns), len(turns) * settings.ycsb_seconds
    return max(updated_mb / settings.ycsb_write_mb, seconds / settings.ycsb_max_seconds)


def summary(name: str, workload: Workload, turns: list[Turn]) -> list[float]:
    """Returns the values of a workload's figures. Rates are totals, because a median would leave out compactions."""
    requests, seconds = sum(turn.requests for turn in turns), sum(turn.seconds for turn in turns)
    values = [
        requests / seconds,
        statistics.median(turn.p99_ms for turn in turns),
        sum(turn.server_cpu_s for turn in turns) * 1e6 / requests,
        sum(turn.client_cpu_s for turn in turns) * 100 / seconds,
    ]
    if workload.has_writes:
        compactions = sum(turn.compactions for turn in turns)
        if compactions < COMPACTIONS_MIN:
            say(f"warning: {workload.name} was too short for {name}: {compactions} compactions ended")
        values += [max(turn.p99_ms for turn in turns), seconds, sum(turn.updated_mb for turn in turns), compactions]
    return values


def run_workload(settings: Settings, results: Results, stores: dict[str, Store], workload: Workload) -> None:
    """Gives each turn to the store that is furthest behind, so that all runs spread over the same time."""
    say(workload.name)
    unfinished: dict[str, list[Turn]] = {name: [] for name in stores}
    while unfinished:
        name = min(unfinished, key=lambda it: progress(settings, workload, unfinished[it]))
        turns = unfinished.pop(name)
        with results.measuring(name, workload.figures()), stores[name].turn():
            turns.append(stores[name].at_full_speed(workload, seed_of(workload.name, len(turns))))
            if progress(settings, workload, turns) < 1:
                unfinished[name] = turns
            else:
                results.add_all(name, workload.figures(), summary(name, workload, turns))


def take_turns(settings: Settings, results: Results, stores: dict[str, Store]) -> None:
    for row, workload in WORKLOADS.items():
        if row in settings.rows:
            run_workload(settings, results, stores, workload)
    if "ycsbp99" in settings.rows:
        for name, store in stores.items():
            with results.measuring(name, COMPACTING), store.turn():
                for figure, value in store.while_compacting().items():
                    results.add(name, figure, value)


def run(settings: Settings, results: Results) -> None:
    names = [*settings.builds(), "kvrocks"]
    figures = [figure for row in FIGURES if row in settings.rows for figure in FIGURES[row]]
    with contextlib.ExitStack() as stack:
        stores = {}
        for name in names:
            with results.measuring(name, figures):
                # The client is built first, so that the build does not count as part of the load.
                rust_program("ycsb", settings.dir)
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
