"""The row `soak` of cloud.py: a long run of three members with more data than memory."""

import json
import signal
import statistics
import time
from collections.abc import Callable
from functools import partial

import cgroup
from processes import Failed, last_line, peak_memory_mib, running
from results import say

from cloud_volume.servers import PEAK_RSS, Server, Setup, Store

MEMORY_MIB = 256
SETUP = Setup(1000, memory_mb=MEMORY_MIB, cores=2, members=3, env=("CLUSTER_CONSISTENCY=quorum",), starts_empty=True)
RATE, READ_PERCENT = 600, 50
# These send requests as fast as they are answered, so more of them would fill the members' CPUs.
VERIFY_CLIENTS = 2
# Writers stall at this many tables in level 0: L0_FILES_WAIT_MIN in src/base/limits.rs.
STALL_TABLES = 20

PEAK_GROUP = "peak of a control group with its page cache, MiB"
OOM_KILLS, CRASHES, VERDICT = "OOM kills", "other exits of a member", "exit code of `kvstore verify`"
FAILED, MOST_TABLES = "requests that failed and were repeated", "most tables in level 0"
FIRST, MIDDLE, LAST = "first third", "verify and restarts", "last third"
BOUNDS = {
    PEAK_RSS: MEMORY_MIB,
    OOM_KILLS: 0,
    CRASHES: 0,
    VERDICT: 0,
    **{f"{third}: {FAILED}": 0 for third in (FIRST, LAST)},
    **{f"{third}: {MOST_TABLES}": STALL_TABLES - 1 for third in (FIRST, LAST)},
}


class Soak:
    def __init__(self, store: Store) -> None:
        self.store = store
        self.third_s = max(1, store.settings.seconds // 3)
        self.figures = dict.fromkeys([PEAK_RSS, PEAK_GROUP, OOM_KILLS, CRASHES], 0.0)

    def check(self, server: Server) -> None:
        """Records the peaks of a member's memory. A member that has exited is counted and started again."""
        if (code := server.process.poll()) is not None:
            say(f"error: a member exited with {code}: {last_line(server.log)}")
            self.figures[OOM_KILLS if code == -signal.SIGKILL else CRASHES] += 1
            server.start()
        self.figures[PEAK_RSS] = max(self.figures[PEAK_RSS], peak_memory_mib(server.process))
        self.figures[PEAK_GROUP] = max(self.figures[PEAK_GROUP], cgroup.peak_mib(server.process))

    def watch(self, is_over: Callable[[], bool]) -> list[list[dict[str, float]]]:
        """Checks the members every second. Returns the series of each member's metrics."""
        by_member: list[list[dict[str, float]]] = [[] for _ in self.store.servers]
        while not is_over():
            time.sleep(1)
            for server, series in zip(self.store.servers, by_member):
                try:
                    self.check(server)
                    series.append(json.loads(server.metrics()))
                except (Failed, OSError) as error:
                    say(f"warning: a member gave no metrics: {error}")
        return by_member

    def watch_compaction(self, third: str) -> None:
        deadline = time.monotonic() + self.third_s
        by_member = self.watch(lambda: time.monotonic() > deadline)
        if not all(by_member):
            raise Failed(f"a member was down for all of the {third}")
        samples = [metrics for series in by_member for metrics in series]
        figures = {
            "mean tables in level 0": statistics.mean(it["l0_files"] for it in samples),
            MOST_TABLES: max(it["l0_files"] for it in samples),
            "most memtables awaiting a flush": max(it["frozen_memtables"] for it in samples),
            "most MB of tables": max(it["sstable_bytes"] for it in samples) / 1e6,
            "compactions per member": statistics.mean(it[-1]["compactions"] - it[0]["compactions"] for it in by_member),
            "most sorted runs of a member": max(it["sorted_runs"] for it in samples),
            "seconds throttled, sum of all members": sum(it["shards_throttled"] > 0 for it in samples),
        }
        self.add(third, figures)

    def verify_and_restart(self) -> None:
        log = self.store.servers[0].log.with_suffix(".verify.log")
        words = f"verify -duration {self.third_s}s -c {VERIFY_CLIENTS} -conditions -transactions"
        with running(self.store.command_line(words), log) as verify:
            deadline = time.monotonic() + self.third_s / 10
            self.watch(lambda: time.monotonic() > deadline)
            for server in self.store.servers:
                self.check(server)
                self.store.restart(server)
            self.watch(lambda: verify.poll() is not None)
        say(log.read_text().strip())
        self.figures[VERDICT] = verify.returncode

    def under_load(self, third: str, action: Callable[[], None]) -> None:
        report = self.store.client.run_during(READ_PERCENT, f"uniform {self.store.settings.scaled(RATE)}", action)
        waits = {"p99 ms": report.p99_ms, "longest wait, ms": report.max_ms}
        self.add(third, {"requests": report.requests, FAILED: report.retries, **waits})

    def add(self, third: str, figures: dict[str, float]) -> None:
        """Also prints the figures at once, so that a late failure does not lose them."""
        say(f"{third}: {'; '.join(f'{name} {value:g}' for name, value in figures.items())}")
        self.figures |= {f"{third}: {name}": value for name, value in figures.items()}


def measure(store: Store) -> dict[str, float]:
    store.load_cluster()
    store.apply_limits()
    store.wait_until_healthy()
    soak = Soak(store)
    soak.under_load(FIRST, partial(soak.watch_compaction, FIRST))
    soak.under_load(MIDDLE, soak.verify_and_restart)
    soak.under_load(LAST, partial(soak.watch_compaction, LAST))
    return soak.figures
