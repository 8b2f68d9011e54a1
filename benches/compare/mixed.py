"""The rows mixscan and mixbatch: the latency of GETs beside bulk work, and what the GETs cost that work."""

import contextlib
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass

import kvstore
import valkey
from processes import Process, wait_until_idle
from results import Results, Run, at_least, at_most, print_table, say
from settings import Settings

KEYS = 100_000
GETS_PER_S, GET_CONNECTIONS, BULK_CONNECTIONS = 2000, 256, 16
SCAN_ROWS, BATCH_ITEMS = 5000, 1000
# Both clients share a core. The bulk client gets the lowest priority, so that it never delays the client of the GETs.
LOWEST_PRIORITY = ["chrt", "--idle", "0"]

BULK = {"mixscan": "scans", "mixbatch": "batches"}
ALONE = ["GETs alone: p50 ms", "GETs alone: p99 ms"]


def figures(bulk: str) -> list[str]:
    beside = f"GETs beside {bulk}"
    return [f"{beside}: p50 ms", f"{beside}: p99 ms", f"{bulk}/s alone", f"{bulk}/s beside GETs", f"{bulk}: % kept"]


@dataclass(frozen=True)
class KvstoreClients:
    node: kvstore.Cluster
    seconds: int

    def processes(self) -> list[Process]:
        return self.node.processes

    def load(self) -> None:
        self.node.bench(f"-workload get -keys {KEYS} -load -n 1")

    def gets(self) -> Run:
        return self.node.bench(f"-workload get -keys {KEYS} -rate {GETS_PER_S} -c {GET_CONNECTIONS} {self.period()}")

    def bulk(self, bulk: str) -> Run:
        flags = {
            # Each scan starts early enough to return all of its rows.
            "scans": f"-workload scan -scan-len {SCAN_ROWS} -keys {KEYS - SCAN_ROWS}",
            "batches": f"-workload batch -batch-size {BATCH_ITEMS} -keys {KEYS}",
        }[bulk]
        return self.node.bench(f"{flags} -c {BULK_CONNECTIONS} {self.period()}", launcher=LOWEST_PRIORITY)

    def period(self) -> str:
        return f"-warmup 200ms -z {self.seconds}s"


@dataclass(frozen=True)
class ValkeyClients:
    server: valkey.Server
    seconds: int

    def processes(self) -> list[Process]:
        return [self.server.process]

    def load(self) -> None:
        self.server.for_each_number(KEYS, f"redis.call('SET', string.format('key:%012d', i), {valkey.LUA_VALUE})")
        self.server.for_each_number(SCAN_ROWS, f"redis.call('ZADD', 'rows', i, {valkey.LUA_VALUE})")

    def gets(self) -> Run:
        return self.server.bench(f"{self.common()} -c {GET_CONNECTIONS} --rps {GETS_PER_S} -t get".split())

    def bulk(self, bulk: str) -> Run:
        command = {"scans": "ZRANGE rows 0 -1", "batches": "MSET" + f" key:__rand_int__ {'v' * 100}" * BATCH_ITEMS}
        return self.server.bench(f"{self.common()} -c {BULK_CONNECTIONS} {command[bulk]}".split(), LOWEST_PRIORITY)

    def common(self) -> str:
        return f"-r {KEYS} --duration {self.seconds}"


Clients = KvstoreClients | ValkeyClients


def measure_round(results: Results, server: str, clients: Clients, bulk: str) -> None:
    alone = clients.bulk(bulk).requests_per_s
    wait_until_idle(clients.processes())
    with ThreadPoolExecutor() as pool:
        background = pool.submit(clients.bulk, bulk)
        gets = clients.gets()
        beside = background.result().requests_per_s
    wait_until_idle(clients.processes())
    for figure, value in zip(figures(bulk), [gets.p50_ms, gets.p99_ms, alone, beside, 100 * beside / alone]):
        results.add(server, figure, value)


def start_servers(settings: Settings, results: Results, stack: contextlib.ExitStack) -> dict[str, Clients | None]:
    """Returns the clients of each server, or None for a server that could not be started and loaded."""
    servers: dict[str, Clients | None] = dict.fromkeys(settings.builds())
    if name := valkey.installed():
        if valkey.can_pace(name):
            servers[name] = None
        else:
            say(f"skipped: {name} in mixed traffic, because {name}-benchmark lacks --rps or --duration")
    for server in servers:
        with results.measuring(server, ALONE + [figure for bulk in BULK.values() for figure in figures(bulk)]):
            clients: Clients
            if program := settings.builds().get(server):
                clients = KvstoreClients(stack.enter_context(kvstore.cluster(settings, program)), settings.seconds)
            else:
                clients = ValkeyClients(stack.enter_context(valkey.server(settings, server)), settings.seconds)
            clients.load()
            wait_until_idle(clients.processes())
            gets = clients.gets()
            for figure, value in zip(ALONE, [gets.p50_ms, gets.p99_ms]):
                results.add(server, figure, value)
            servers[server] = clients
    return servers


def lines_of(results: Results, bulk: str) -> list[tuple[str, str]]:
    p50, p99, alone, beside, kept = figures(bulk)
    return [
        (p50, at_most("ms", results.median("kvstore", p50), 1)),
        (p99, at_most("ms", results.median("kvstore", p99), 5)),
        (alone, ""),
        (beside, at_least("kvstore / old", results.ratio(("kvstore", beside), ("old", beside)), 0.85)),
        (kept, at_least("%", results.median("kvstore", kept), 85)),
    ]


def run(settings: Settings) -> Results:
    results, bulks = Results(), [bulk for row, bulk in BULK.items() if row in settings.rows]
    if not bulks:
        return results
    with contextlib.ExitStack() as stack:
        servers = start_servers(settings, results, stack)
        # The scans come first, so that they read the same tables in every round.
        for bulk in bulks:
            say(f"mixed traffic: {bulk}")
            for server, clients in list(servers.items()) * settings.rounds:
                if clients:
                    with results.measuring(server, figures(bulk)):
                        measure_round(results, server, clients, bulk)
    lines = [(figure, "") for figure in ALONE] + [line for bulk in bulks for line in lines_of(results, bulk)]
    print_table("Mixed traffic", results, list(servers), lines)
    return results
