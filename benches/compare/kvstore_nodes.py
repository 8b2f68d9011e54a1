"""Starts kvstore nodes, and sends them requests directly or with `kvstore bench`."""

import contextlib
import json
import tempfile
import time
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from pathlib import Path

from processes import (
    BOTH_CORES,
    CLIENT_CORE,
    SERVER_CORE,
    START_TIMEOUT_S,
    Failed,
    Process,
    free_ports,
    http_request,
    output_of,
    running,
    wait_until_listening,
)
from results import Run
from settings import Settings

# The exit code of `kvstore bench` if requests have failed. Its report then says why.
EXIT_FAILED = 3


def bench(program: Sequence[str], timeout_s: int, words: Sequence[str], failed_percent_max: int = 0) -> Run:
    """Runs `kvstore bench`. The run fails if requests have failed, or if more than 1 % were due but not sent."""
    command = [*program, "bench", "-quiet", "-o", "json", "-t", str(timeout_s), *words]
    report = json.loads(output_of(command, (0, EXIT_FAILED)))
    totals = report["totals"]
    if 100 * totals["failed"] > failed_percent_max * totals["requests"] or totals["requests"] == 0:
        raise Failed(f"{totals['failed']} of {totals['requests']} requests have failed: {report['failures']}")
    if totals["missing"] > 0:
        raise Failed(f"{totals['missing']} keys were not found")
    for warning in report["warnings"]:
        if "due but not sent" in warning:
            raise Failed(warning)
    latencies = totals.get("response") or totals["service"]
    p50_ms, p99_ms, p999_ms = (latencies[name] / 1e6 for name in ("p50_ns", "p99_ns", "p999_ns"))
    return Run(totals["requests_per_s"], p50_ms, p99_ms, p999_ms, totals["requests"])


@dataclass(frozen=True)
class Cluster:
    """One node or several. Its methods ask the first."""

    settings: Settings
    processes: list[Process]
    ports: list[int]

    @property
    def port(self) -> int:
        return self.ports[0]

    def request(self, method: str, path: str, body: bytes | None = None) -> bytes:
        return http_request(self.port, method, path, body, self.settings.timeout)

    def bench(self, flags: str, path: str = "/", launcher: Sequence[str] = ()) -> Run:
        words = ["-cpus", "1", *flags.split(), f"http://127.0.0.1:{self.port}{path}"]
        return bench([*launcher, *CLIENT_CORE, self.settings.bin], self.settings.timeout, words)


@contextlib.contextmanager
def cluster(
    settings: Settings, program: str, nodes: int = 1, cores: int | None = 1, launcher: Sequence[str] = ()
) -> Iterator[Cluster]:
    """Runs nodes in new directories that are removed at the end of the block. Nodes with one core share the same."""
    ports = free_ports(nodes)
    peers = ["-peers", ",".join(f"127.0.0.1:{port}" for port in ports)] if nodes > 1 else []
    if cores == 1:
        launcher = [*launcher, *SERVER_CORE]
    elif cores is None:
        launcher = [*launcher, *BOTH_CORES]
    core_flags = ["-cores", str(cores)] if cores else []
    with contextlib.ExitStack() as stack:
        home = Path(stack.enter_context(tempfile.TemporaryDirectory(dir=settings.dir)))
        processes = []
        for port in ports:
            command = [*launcher, program, "-port", str(port), "-dir", str(port), *core_flags, *peers]
            processes.append(stack.enter_context(running(command, home / f"{port}.log")))
        for process, port in zip(processes, ports):
            wait_until_listening(process, port, home / f"{port}.log")
        for port in ports:
            wait_for_all_replicas(port, settings.timeout)
        yield Cluster(settings, processes, ports)


def wait_for_all_replicas(port: int, timeout_s: int) -> None:
    deadline = time.monotonic() + START_TIMEOUT_S
    while True:
        try:
            http_request(port, "GET", "/scan?limit=1&consistency=all", None, timeout_s)
            return
        except Failed:
            if time.monotonic() > deadline:
                raise
            time.sleep(0.1)
