"""The rows queue1, queue3, newest1 and newest3: short scans of a range whose oldest keys have been deleted."""

import contextlib
import json
import time
from dataclasses import dataclass

import valkey
from kvstore_nodes import Node, on_server_core
from processes import Failed, wait_until_idle
from results import Results, at_most, print_table, say
from settings import Settings

BATCH_ITEMS = 1000
NEWEST_ROWS = 10
# A scan that takes longer than this is measured only once. So is the first scan after the deletions, because it fills
# the block cache for its repetitions.
SLOW_S = 1.0
VALKEY_REQUESTS_PER_S = 25_000

BEFORE, AT_ONCE, LATER = "oldest job, before the deletions", "oldest job, at once", "oldest job, later"
AGE = "seconds from the deletions to the later scans"
FORWARD, REVERSE = "10 rows forward", "10 rows in reverse"
FORWARD_DELETED, REVERSE_DELETED = "10 rows forward from the first live key", "10 rows in reverse, other end deleted"
FIGURES = {"queue": [BEFORE, AT_ONCE, LATER, AGE], "newest": [FORWARD, REVERSE, FORWARD_DELETED, REVERSE_DELETED]}


def key(number: int) -> str:
    return f"job:{number:010}"


def named(figure: str, nodes: int) -> str:
    return f"{'one node' if nodes == 1 else 'three nodes'}: {figure}"


def deleted_jobs(settings: Settings) -> int:
    """All jobs but one in a thousand are deleted."""
    return settings.jobs - max(settings.jobs // 1000, NEWEST_ROWS)


def wanted_figures(settings: Settings, nodes: int) -> list[str]:
    return [figure for row, figures in FIGURES.items() if f"{row}{nodes}" in settings.rows for figure in figures]


@dataclass
class Queue:
    """The jobs in one cluster of one build."""

    settings: Settings
    results: Results
    server: str
    members: list[Node]
    deleted_at: float = 0.0

    def prepare(self) -> None:
        """Writes the jobs, deletes most of them, and takes all measurements except the later ones."""
        jobs, deleted = self.settings.jobs, deleted_jobs(self.settings)
        newest = range(jobs - 1, jobs - 1 - NEWEST_ROWS, -1)
        self.write(jobs, f'"value":"{"v" * 100}"')
        wait_until_idle([node.process for node in self.members])
        self.measure({BEFORE: ("", range(1)), FORWARD: ("", range(NEWEST_ROWS)), REVERSE: ("&reverse=true", newest)})
        self.write(deleted, '"delete":true')
        self.deleted_at = time.monotonic()
        self.measure({AT_ONCE: ("", range(deleted, deleted + 1))})
        forward = (f"&start={key(deleted)}", range(deleted, deleted + NEWEST_ROWS))
        self.measure({FORWARD_DELETED: forward, REVERSE_DELETED: ("&reverse=true", newest)})

    def measure_later(self) -> None:
        nodes, deleted = len(self.members), deleted_jobs(self.settings)
        if LATER in wanted_figures(self.settings, nodes):
            time.sleep(max(0.0, self.deleted_at + self.settings.wait - time.monotonic()))
            self.results.add(self.server, named(AGE, nodes), time.monotonic() - self.deleted_at)
            self.measure({LATER: ("", range(deleted, deleted + 1))})

    def write(self, count: int, field: str) -> None:
        """Writes or deletes the first `count` jobs on all replicas."""
        for first in range(0, count, BATCH_ITEMS):
            numbers = range(first, min(first + BATCH_ITEMS, count))
            items = ",".join(f'{{"key":"{key(number)}",{field}}}' for number in numbers)
            self.members[0].request("POST", "/batch?consistency=all", f'{{"items":[{items}]}}'.encode())

    def measure(self, scans: dict[str, tuple[str, range]]) -> None:
        """Measures scans in turns. Each is given by its extra parameters and the jobs that it must return."""
        nodes, paths = len(self.members), {}
        for figure, (parameters, jobs) in scans.items():
            if figure not in wanted_figures(self.settings, nodes):
                continue
            name, path = named(figure, nodes), f"/scan?prefix=job:&limit={len(jobs)}&consistency=quorum{parameters}"
            with self.results.measuring(self.server, [name]):
                began = time.monotonic()
                body = self.members[0].request("GET", path)
                took = time.monotonic() - began
                if list(json.loads(body)) != [key(number) for number in jobs]:
                    raise Failed(f"{path} returned the wrong rows")
                if took > SLOW_S or figure == AT_ONCE:
                    self.results.add(self.server, name, took * 1000)
                else:
                    paths[name] = path
        for _ in range(self.settings.rounds):
            for name, path in paths.items():
                with self.results.measuring(self.server, [name]):
                    run = self.members[0].bench(f"-c 1 -z {self.settings.seconds}s", path)
                    self.results.add(self.server, name, run.p50_ms)


def measure_valkey(settings: Settings, results: Results, name: str) -> None:
    """Keeps the jobs in a sorted set. Its deletions leave no tombstones, so there is nothing to wait for."""
    wanted = [figure for figure in wanted_figures(settings, 1) if figure not in (LATER, AGE)]
    last = str(NEWEST_ROWS - 1)
    requests = str(VALKEY_REQUESTS_PER_S * settings.seconds)

    def measure(server: valkey.Server, scans: dict[str, tuple[str, str]]) -> None:
        for _ in range(settings.rounds):
            for figure, (command, stop) in scans.items():
                if figure in wanted:
                    run = server.bench(["-c", "1", "-n", requests, command, "jobs", "0", stop])
                    results.add(name, named(figure, 1), run.p50_ms)

    with results.measuring(name, [named(figure, 1) for figure in wanted]), valkey.server(settings, name) as server:
        server.for_each_number(settings.jobs, f"redis.call('ZADD', 'jobs', i, {valkey.LUA_VALUE})")
        measure(server, {BEFORE: ("ZRANGE", "0"), FORWARD: ("ZRANGE", last), REVERSE: ("ZREVRANGE", last)})
        server.command("ZREMRANGEBYRANK", "jobs", "0", str(deleted_jobs(settings) - 1))
        after = {AT_ONCE: ("ZRANGE", "0"), FORWARD_DELETED: ("ZRANGE", last), REVERSE_DELETED: ("ZREVRANGE", last)}
        measure(server, after)


def target(results: Results, figure: str, nodes: int) -> str:
    def relative_to(other: str) -> float | None:
        return results.ratio(("kvstore", named(figure, nodes)), ("kvstore", other))

    if figure == AT_ONCE and nodes == 3:
        return at_most("three nodes / one", relative_to(named(AT_ONCE, 1)), 3)
    if figure == LATER:
        return at_most("ms", results.median("kvstore", named(figure, nodes)), 5)
    forward = {REVERSE: FORWARD, REVERSE_DELETED: FORWARD_DELETED}.get(figure)
    return at_most("reverse / forward", relative_to(named(forward, nodes)), 2) if forward else ""


def run(settings: Settings, results: Results) -> None:
    servers = list(settings.builds())
    sizes = [nodes for nodes in (3, 1) if wanted_figures(settings, nodes)]
    if 1 in sizes and (name := valkey.installed()):
        servers.append(name)
        measure_valkey(settings, results, name)
    with contextlib.ExitStack() as stack:
        # All clusters stay up, so that their waits overlap. The old build goes first, because its scans may be slow
        # and would delay the later measurements of the clusters before it.
        queues = []
        for server, program in reversed(settings.builds().items()):
            for nodes in sizes:
                say(f"scans: {server}, {nodes} node(s)")
                with results.measuring(server, [named(figure, nodes) for figure in wanted_figures(settings, nodes)]):
                    members = stack.enter_context(on_server_core(settings, program, nodes))
                    queue = Queue(settings, results, server, members)
                    queue.prepare()
                    queues.append(queue)
        for queue in queues:
            queue.measure_later()
    lines = [
        (named(figure, nodes), target(results, figure, nodes))
        for nodes in sorted(sizes)
        for figure in wanted_figures(settings, nodes)
    ]
    print_table(f"Scans, p50 in ms; {deleted_jobs(settings)} of {settings.jobs} keys deleted", results, servers, lines)
