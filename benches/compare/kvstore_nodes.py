"""Starts the kvstore nodes of all benchmarks, and sends them requests directly or with `kvstore bench`.

For example:

    with contextlib.ExitStack() as stack:
        cluster = Launch("target/release/kvstore", env=["HISTORY=1h"]).start_cluster(stack, [home] * 3)
        cluster.nodes[0].bench("-workload put -n 1000")
"""

import contextlib
import json
import os
import tempfile
import time
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from processes import (
    CLIENT_CORE,
    HOST,
    SERVER_CORE,
    Failed,
    Process,
    Server,
    free_ports,
    http_request,
    output_of,
)
from relay import Relay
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


def member_list(ports: Sequence[int]) -> str:
    return ",".join(f"{HOST}:{port}" for port in ports)


@dataclass(frozen=True)
class Launch:
    """How nodes are run. Each is killed when the stack that it was given closes."""

    program: str | Path
    # None leaves the number to the node.
    cores: int | None = 1
    # Settings, each as NAME=VALUE.
    env: Sequence[str] = ()
    # A program that runs the node, such as taskset, with its arguments.
    launcher: Sequence[str] = ()
    # The kvstore whose commands are sent to the nodes, if it is not `program`.
    client: str = ""
    timeout_s: int = 120

    def node(
        self, stack: contextlib.ExitStack, data: Path, port: int, flags: Sequence[str] = (), log: Path | None = None
    ) -> "Node":
        """Returns a node that has not been started. By default, its log lies beside its data directory."""
        cores = ["-cores", str(self.cores)] if self.cores else []
        program = [os.path.abspath(self.program), "-port", str(port), "-dir", os.path.abspath(data), *cores, *flags]
        return Node(self, ["env", *self.env, *self.launcher, *program], port, log or data.with_suffix(".log"), stack)

    def start_node(self, stack: contextlib.ExitStack, data: Path) -> "Node":
        """Starts a single node on a free port, and waits until it serves."""
        node = self.node(stack, data, free_ports(1)[0])
        node.start()
        node.wait_for_all_replicas()
        return node

    def start_cluster(self, stack: contextlib.ExitStack, folders: Sequence[Path], relayed: bool = False) -> "Cluster":
        """Starts a new member below each folder, and waits until all serve. One folder gives a single node.

        If `relayed`, the members reach each other through a relay, which can delay their links.
        """
        free = free_ports(2 * len(folders))
        ports = free[::2]
        names = sorted(free[1::2]) if relayed else ports
        relay = stack.enter_context(Relay(ports, names).running()) if relayed else None
        nodes = []
        for port, name, folder in zip(ports, names, folders):
            flags = ["-advertise", f"{HOST}:{name}", "-peers", member_list(names)] if len(folders) > 1 else []
            nodes.append(self.node(stack, folder / str(port), port, flags))
            nodes[-1].start()
        for node in nodes:
            node.wait_for_all_replicas()
        return Cluster(nodes, relay)


class Node(Server):
    def __init__(self, launch: Launch, command: list[str], port: int, log: Path, stack: contextlib.ExitStack) -> None:
        super().__init__(command, port, log, stack)
        self.address = f"{HOST}:{port}"
        self.client = launch.client or os.path.abspath(launch.program)
        self.timeout_s = launch.timeout_s

    def request(self, method: str, path: str, body: bytes | None = None) -> bytes:
        return http_request(self.port, method, path, body, self.timeout_s)

    def metrics(self) -> Any:
        return json.loads(self.request("GET", "/metrics"))

    def run(self, line: str) -> str:
        """Runs a command of kvstore against this node, and returns its output."""
        return output_of([self.client, *line.split(), "-url", self.address])

    def bench(self, flags: str, path: str = "/", launcher: Sequence[str] = ()) -> Run:
        words = ["-cpus", "1", *flags.split(), f"http://{self.address}{path}"]
        return bench([*launcher, *CLIENT_CORE, self.client], self.timeout_s, words)

    def wait_for_all_replicas(self) -> None:
        deadline = time.monotonic() + self.timeout_s
        while True:
            try:
                self.request("GET", "/scan?limit=1&consistency=all")
                return
            except Failed:
                if time.monotonic() > deadline:
                    raise
                time.sleep(0.1)


@dataclass(frozen=True)
class Cluster:
    nodes: list[Node]
    relay: Relay | None

    @property
    def ports(self) -> list[int]:
        return [node.port for node in self.nodes]

    @property
    def processes(self) -> list[Process]:
        return [node.process for node in self.nodes]

    def delay(self, round_trip_ms: float, member: int | None = None) -> None:
        """Delays the links of one member and no others, or else all links."""
        assert self.relay, "only the links of a relayed cluster can be delayed"
        self.relay.delay(round_trip_ms, member)


def new_folder(stack: contextlib.ExitStack, parent: str | Path | None) -> Path:
    """Returns a folder that is removed when the stack closes."""
    return Path(stack.enter_context(tempfile.TemporaryDirectory(dir=parent))).resolve()


@contextlib.contextmanager
def on_server_core(
    settings: Settings, program: str, members: int = 1, env: Sequence[str] = (), launcher: Sequence[str] = ()
) -> Iterator[list[Node]]:
    """Runs new nodes for a row of benches/compare.sh. They have one core each, and share a CPU."""
    launch = Launch(program, 1, env, [*launcher, *SERVER_CORE], settings.bin, settings.timeout)
    with contextlib.ExitStack() as stack:
        yield launch.start_cluster(stack, [new_folder(stack, settings.dir)] * members).nodes
