"""Starts kvstore nodes, and sends them requests directly or with `kvstore bench`."""

import contextlib
import http.client
import json
import os
import tempfile
import time
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from pathlib import Path

from processes import (
    CLIENT_CORE,
    SERVER_CORE,
    START_TIMEOUT_S,
    Failed,
    Process,
    free_ports,
    output_of,
    running,
    wait_until_listening,
)
from results import Run
from settings import Settings

# The exit code of `kvstore bench` if requests have failed. Its report then says why.
EXIT_FAILED = 3


@dataclass(frozen=True)
class Cluster:
    """One node or several. All requests go to the first."""

    settings: Settings
    processes: list[Process]
    port: int

    def request(self, method: str, path: str, body: bytes | None = None) -> bytes:
        """Returns the body of a response with the status 200."""
        connection = http.client.HTTPConnection("127.0.0.1", self.port, timeout=self.settings.timeout)
        with contextlib.closing(connection):
            try:
                connection.request(method, path, body)
                response = connection.getresponse()
                content = response.read()
            except TimeoutError as error:
                raise Failed(f"{path}: no response within {self.settings.timeout} s") from error
            except http.client.HTTPException as error:
                raise Failed(f"{path}: {error!r}") from error
        if response.status != 200:
            raise Failed(f"{path}: status {response.status}: {content[:200].decode(errors='replace').strip()}")
        return content

    def bench(self, flags: str, path: str = "/", launcher: Sequence[str] = ()) -> Run:
        """Runs `kvstore bench`. The run fails if a request has failed, or if more than 1 % were due but not sent."""
        command = [self.settings.bin, "bench", "-quiet", "-cpus", "1", "-o", "json", "-t", str(self.settings.timeout)]
        url = f"http://127.0.0.1:{self.port}{path}"
        report = json.loads(output_of([*launcher, *CLIENT_CORE, *command, *flags.split(), url], (0, EXIT_FAILED)))
        totals = report["totals"]
        if totals["failed"] > 0 or totals["requests"] == 0:
            raise Failed(f"{totals['failed']} of {totals['requests']} requests have failed: {report['failures']}")
        if totals["missing"] > 0:
            raise Failed(f"{totals['missing']} keys were not found")
        for warning in report["warnings"]:
            if "due but not sent" in warning:
                raise Failed(warning)
        latencies = totals.get("response") or totals["service"]
        return Run(totals["requests_per_s"], latencies["p50_ns"] / 1e6, latencies["p99_ns"] / 1e6)


@contextlib.contextmanager
def cluster(settings: Settings, program: str, nodes: int = 1, memtable_mb: int | None = None) -> Iterator[Cluster]:
    """Runs nodes with one core each, in new directories that are removed at the end of the block."""
    ports = free_ports(nodes)
    peers = ["-peers", ",".join(f"127.0.0.1:{port}" for port in ports)] if nodes > 1 else []
    env = dict(os.environ) | ({"MEMTABLE_SIZE": f"{memtable_mb}MB"} if memtable_mb else {})
    with contextlib.ExitStack() as stack:
        home = Path(stack.enter_context(tempfile.TemporaryDirectory(dir=settings.dir)))
        processes = []
        for port in ports:
            command = [*SERVER_CORE, program, "-port", str(port), "-dir", str(port), "-cores", "1", *peers]
            processes.append(stack.enter_context(running(command, home / f"{port}.log", env)))
        for process, port in zip(processes, ports):
            wait_until_listening(process, port, home / f"{port}.log")
        started = Cluster(settings, processes, ports[0])
        wait_for_all_replicas(started)
        yield started


def wait_for_all_replicas(nodes: Cluster) -> None:
    deadline = time.monotonic() + START_TIMEOUT_S
    while True:
        try:
            nodes.request("GET", "/scan?limit=1&consistency=all")
            return
        except Failed:
            if time.monotonic() > deadline:
                raise
            time.sleep(0.1)
