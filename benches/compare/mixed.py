"""The rows mixscan, mixbatch and mixlargest: the latency of GETs beside bulk work, and what the GETs cost that work."""

import contextlib
import http.client
import json
import random
import time
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass

import valkey
from kvstore_nodes import Node, on_server_core
from processes import Failed, Process, wait_until_idle
from results import Results, Run, at_least, at_most, print_table, say
from settings import Settings

KEYS = 100_000
GETS_PER_S, GET_CONNECTIONS, BULK_CONNECTIONS = 2000, 256, 16
SCAN_ROWS, BATCH_ITEMS, BATCH_ITEMS_MAX = 5000, 1000, 65_536
# Both clients share a core. The bulk client gets the lowest priority, so that it never delays the client of the GETs.
LOWEST_PRIORITY = ["chrt", "--idle", "0"]

BULK = {"mixscan": "scans", "mixbatch": "batches"}
ALONE = ["GETs alone: p50 ms", "GETs alone: p99 ms"]
LONGEST = f"longest GET beside a batch of {BATCH_ITEMS_MAX:,}: ms"


def figures(bulk: str) -> list[str]:
    beside = f"GETs beside {bulk}"
    return [f"{beside}: p50 ms", f"{beside}: p99 ms", f"{bulk}/s alone", f"{bulk}/s beside GETs", f"{bulk}: % kept"]


@dataclass(frozen=True)
class KvstoreClients:
    node: Node
    seconds: int

    def processes(self) -> list[Process]:
        return [self.node.process]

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

    def longest_get_ms(self) -> float:
        """Sends one batch of the greatest size with keys in random order, and GETs until it is answered."""
        items = [{"key": f"largest:{n:08}", "value": "v" * 100} for n in random.sample(range(KEYS), BATCH_ITEMS_MAX)]
        connection = http.client.HTTPConnection("127.0.0.1", self.node.port, timeout=self.node.timeout_s)
        longest = 0.0
        with contextlib.closing(connection), ThreadPoolExecutor() as pool:
            batch = pool.submit(self.node.request, "POST", "/batch", json.dumps({"items": items}).encode())
            while not batch.done():
                began = time.monotonic()
                connection.request("GET", "/kv/bench:00000000")
                response = connection.getresponse()
                response.read()
                if response.status != 200:
                    raise Failed(f"a GET has status {response.status}")
                longest = max(longest, time.monotonic() - began)
            batch.result()
        return 1000 * longest

    def period(self) -> str:
        return f"-warmup 200ms -z {self.seconds}s"


@dataclass(frozen=True)
class ValkeyClients:
    server: valkey.Server
    seconds: int

    def processes(self) -> list[Process]:
        return [self.server.process]

    def load(self) -> None:
        self.server.load(KEYS)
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
    for figure, value in zip(figures(bulk), [gets.p50_ms, gets.p99_ms, alone, beside]):
        results.add(server, figure, value)


def add_share_kept(results: Results, server: str, bulk: str) -> None:
    """Derives the share from the two medians, so that it agrees with them."""
    *_, alone, beside, kept = figures(bulk)
    if share := results.ratio((server, beside), (server, alone)):
        results.add(server, kept, 100 * share)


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
                [node] = stack.enter_context(on_server_core(settings, program))
                clients = KvstoreClients(node, settings.seconds)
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


def run(settings: Settings, results: Results) -> None:
    bulks = [bulk for row, bulk in BULK.items() if row in settings.rows]
    has_largest = "mixlargest" in settings.rows
    with contextlib.ExitStack() as stack:
        servers = start_servers(settings, results, stack)
        # The scans come first, so that they read the same tables in every round.
        for bulk in bulks:
            say(f"mixed traffic: {bulk}")
            for server, clients in list(servers.items()) * settings.rounds:
                if clients:
                    with results.measuring(server, figures(bulk)):
                        measure_round(results, server, clients, bulk)
            for server in servers:
                add_share_kept(results, server, bulk)
        for server, clients in list(servers.items()) * settings.rounds:
            if has_largest and isinstance(clients, KvstoreClients):
                with results.measuring(server, [LONGEST]):
                    results.add(server, LONGEST, clients.longest_get_ms())
                    wait_until_idle(clients.processes())
    lines = [(figure, "") for figure in ALONE] + [line for bulk in bulks for line in lines_of(results, bulk)]
    if has_largest:
        lines.append((LONGEST, at_most("ms", results.median("kvstore", LONGEST), 5)))
    print_table("Mixed traffic", results, list(servers), lines)
