"""The rows that repeat one kind of request: which client asks which servers, and what kvstore aims for."""

import json
from collections.abc import Sequence
from dataclasses import dataclass, replace
from typing import Literal

from clients import ROUND_START, Bench, Client, Fio, Hey, ValkeyBench
from servers import KEYS, VALUE, Bare, Disk, Kvstore, Nginx, Server, Valkey

Turn = tuple[Server, Client]
Turns = dict[str, Turn]


@dataclass(frozen=True)
class Ratio:
    """A bound on a figure of kvstore, divided by that of another turn. It is a lower bound only for the rate."""

    figure: Literal["rate", "cpu", "p50"]
    other: str
    bound: float


@dataclass(frozen=True)
class CpuTime:
    """An upper bound on kvstore's CPU time per request."""

    bound_us: float


@dataclass(frozen=True)
class HopTime:
    """An upper bound on the CPU time of a hop, which half of the requests take, compared with a row without hops."""

    other_row: str
    bound_us: float


@dataclass(frozen=True)
class RateOf:
    """Shows the rate of another turn, without a bound."""

    other: str


Target = Ratio | CpuTime | HopTime | RateOf


@dataclass(frozen=True)
class Row:
    title: str
    # By their names in the tables. The first is "kvstore".
    turns: Turns
    targets: Sequence[Target] = ()
    # Whether the program of -old takes kvstore's turn too. Early releases lack what some rows need.
    with_old: bool = True


NODE, CLUSTER = Kvstore(), Kvstore(nodes=3)
DEFAULTS = Kvstore(cores=None)
HISTORY = Kvstore(env=("HISTORY=1h",))
EPOLL, IO_URING = Kvstore(env=("IO_BACKEND=epoll",)), Kvstore(needs_io_uring=True)
# These three have keys of the same length.
ONE_PREFIX = Kvstore(key_format="registry/pods/production-eu/{seq:08}")
TEN_PREFIXES = Kvstore(key_format="registry/{seq:03}/pods/production-eu/{item:4}")
NO_PREFIX = Kvstore(key_format="{seq:08}/registry/pods/production-eu")

GET = Bench(path="/get?key={{key}}")
PIPELINED_GET = replace(GET, flags="-pipeline 16")
PUT = Bench("-m POST", "/put", f'{{"key":"{{{{key}}}}","value":"{VALUE}"}}')
AWAKE_PUT = replace(PUT, flags="-m POST -awake", connections=1)
# Batches and scans keep the server busier than the client, which would sleep and have to be woken by the server.
BATCH = Bench("-awake -workload batch", connections=16)
SCAN = Bench("-awake -workload scan", connections=16)
SAME_SCAN = Bench("-awake", "/scan?start=bench:00050000&limit=100", connections=16, uses_keys=False)
# A transfer may end as contended.
TRANSFER = Bench("-workload transfer -keys 10", connections=16, uses_keys=False, failed_percent_max=1)


def turns(client: Client, **servers: Server) -> Turns:
    return {name: (server, client) for name, server in servers.items()}


def gets(connections: int) -> Turns:
    return {
        **turns(replace(GET, connections=connections), kvstore=NODE, bare=Bare(), nginx=Nginx()),
        "valkey": (Valkey(), ValkeyBench("get", 60_000, connections)),
    }


def puts(connections: int) -> Turns:
    return {
        **turns(replace(PUT, connections=connections), kvstore=NODE, bare=Bare(), nginx=Nginx()),
        "valkey": (Valkey(), ValkeyBench("set", 4000 if connections == 1 else 50_000, connections)),
    }


def encrypted(client: Bench) -> Turns:
    return turns(replace(client, tls=True), kvstore=Kvstore(tls=True), nginx=Nginx(tls=True))


def by_hey(connections: int) -> Row:
    servers = turns(Hey(connections), kvstore=NODE, nginx=Nginx())
    return Row(f"GET of one key by hey -c {connections}", servers, [Ratio("rate", "nginx", 1)])


def prefixed(title: str, server: Kvstore, client: Client) -> Row:
    return Row(
        title, {"kvstore": (server, client), "no prefix": (NO_PREFIX, client)}, [Ratio("cpu", "no prefix", 1.15)]
    )


def mgets(nodes: int) -> Turn:
    # `{{key}}` would be the same key 50 times, and `{{rand}}` has no leading zeros.
    body = json.dumps({"keys": [f"bench:{{{{rand {KEYS}}}}}"] * 50, "consistency": "quorum"})
    client = Bench("-m POST", "/mget", body, connections=16, uses_keys=False)
    return Kvstore(nodes=nodes, key_format="bench:{seq}"), client


def raw_put(query: str, connections: int = 64) -> Bench:
    return Bench("-m PUT", "/kv/{{key}}?" + query, VALUE, connections)


def conditional_puts(server: Kvstore, w: int) -> Turns:
    return {"kvstore": (server, raw_put(f"w={w}&if=present")), "plain": (server, raw_put(f"w={w}"))}


def increments(server: Kvstore, w: int) -> Turns:
    return {
        "kvstore": (server, Bench("-m POST", f"/incr?key=counter&w={w}", uses_keys=False)),
        "plain": (server, raw_put(f"w={w}")),
        "valkey": (Valkey(), ValkeyBench("incr", 50_000, uses_keys=False)),
    }


def transactions(connections: int) -> Turns:
    keys = ["from{{key}}", "into{{key}}"]
    body = {"items": [{"key": key, "value": VALUE} for key in keys]}
    return {
        "kvstore": (CLUSTER, Bench("-m POST", "/txn", json.dumps(body), connections)),
        "conditional": (CLUSTER, raw_put("if=any", connections)),
    }


# The reads have servers of their own, so that they find the same data in the same place in every round.
READS = {
    "get1": Row("GET, 1 connection", gets(1)),
    "get64": Row("GET, 64 connections", gets(64), [Ratio("cpu", "bare", 1.2)]),
    "get3": Row(
        "three nodes, GET r=2, 64 connections",
        turns(Bench(path="/get?key={{key}}&r=2"), kvstore=CLUSTER),
        [CpuTime(30)],
    ),
    "get512": Row("GET, 512 connections", gets(512), [Ratio("cpu", "bare", 1.2)]),
    "get16x": Row(
        "GET, 64 connections, 16 requests pipelined",
        {
            **turns(PIPELINED_GET, kvstore=NODE, nginx=Nginx()),
            "valkey": (Valkey(), ValkeyBench("get", 640_000, pipeline=16)),
        },
        [Ratio("cpu", "valkey", 1.15), CpuTime(1)],
    ),
    "tableget": Row("pipelined GET from cached tables", turns(PIPELINED_GET, kvstore=Kvstore(in_tables=True))),
    "prefixget": prefixed("pipelined GET, one long prefix", ONE_PREFIX, PIPELINED_GET),
    "prefixesget": prefixed("pipelined GET, ten long prefixes", TEN_PREFIXES, PIPELINED_GET),
    "lz4get": Row(
        "GET from compressed tables on disk",
        turns(GET, kvstore=Kvstore(in_tables=True, env=("CACHE_SIZE=1MB",))),
        with_old=False,
    ),
    "mget1": Row("/mget of 50 keys, 16 connections", {"kvstore": mgets(1)}),
    "mget3": Row(
        "three nodes, /mget of 50 keys at quorum, 16 connections",
        {"kvstore": mgets(3), "one node": mgets(1)},
        [Ratio("cpu", "one node", 2.5)],
    ),
    "scan": Row("scan of 100 rows from anywhere, 16 connections", turns(SCAN, kvstore=NODE)),
    "scan1": Row("the same 100 rows each time", turns(SAME_SCAN, kvstore=NODE), [CpuTime(25)]),
    "epollget": Row(
        "epoll backend, GET, 64 connections",
        turns(GET, kvstore=EPOLL, io_uring=IO_URING),
        [Ratio("cpu", "io_uring", 1.15)],
        with_old=False,
    ),
    "tls64": Row("GET through TLS, 64 connections", encrypted(GET), with_old=False),
    "tlsnew": Row(
        "GET through TLS, a handshake for each",
        encrypted(replace(GET, flags="-disable-keepalive", connections=16)),
        with_old=False,
    ),
    "hey50": by_hey(50),
    "hey500": by_hey(500),
    # Only a client with two threads keeps two cores busy.
    "any1": Row("GET of any key, 64 connections, one core", turns(replace(GET, threads=2), kvstore=NODE)),
    "any2": Row(
        "the same, two cores: half of the requests hop",
        turns(replace(GET, threads=2), kvstore=Kvstore(cores=2)),
        [HopTime("any1", 2.5)],
    ),
    "defaultget": Row("GET, default settings on two cores", turns(replace(GET, threads=2), kvstore=DEFAULTS)),
}

WRITES = {
    "put64": Row("durable PUT, 64 connections", puts(64), [Ratio("cpu", "bare", 1.55), Ratio("rate", "valkey", 1.2)]),
    "put3": Row(
        "three nodes, PUT w=2, 64 connections",
        turns(replace(PUT, path="/put?w=2"), kvstore=CLUSTER),
        [CpuTime(40)],
    ),
    "put512": Row("durable PUT, 512 connections", puts(512), [Ratio("cpu", "bare", 1.55), Ratio("rate", "valkey", 1)]),
    "put1": Row("durable PUT, 1 connection", puts(1), [Ratio("cpu", "valkey", 1.3), Ratio("p50", "valkey", 1)]),
    "put1a": Row(
        "the same, client always awake",
        {**turns(AWAKE_PUT, kvstore=NODE, nginx=Nginx()), "fio": (Disk(), Fio())},
        [Ratio("p50", "fio", 1.3)],
    ),
    "defaultput": Row("durable PUT, default settings on two cores", turns(replace(PUT, threads=2), kvstore=DEFAULTS)),
    "epollput": Row(
        "epoll backend, durable PUT, 64 connections",
        turns(PUT, kvstore=EPOLL, io_uring=IO_URING),
        [Ratio("cpu", "io_uring", 1.5)],
        with_old=False,
    ),
    "histput": Row("with history, durable PUT", turns(PUT, kvstore=HISTORY, plain=NODE), [Ratio("cpu", "plain", 1.4)]),
    "batch": Row("batch of 100, 16 connections", turns(BATCH, kvstore=NODE), [CpuTime(100)]),
    "histbatch": Row(
        "with history, batch of 100", turns(BATCH, kvstore=HISTORY, plain=NODE), [Ratio("cpu", "plain", 1.4)]
    ),
    # This read stands among the writes because it needs them.
    "histget": Row(
        "GET of an earlier time", turns(Bench(path="/kv/{{key}}?at=" + ROUND_START), kvstore=HISTORY), with_old=False
    ),
    "prefixbatch": prefixed("batch of 100, one long prefix", ONE_PREFIX, BATCH),
    "prefixesbatch": prefixed("batch of 100, ten long prefixes", TEN_PREFIXES, BATCH),
    "if1": Row(
        "conditional PUT, 64 connections", conditional_puts(NODE, w=1), [Ratio("cpu", "plain", 1.3)], with_old=False
    ),
    "counter1": Row(
        "increments of one key, 64 connections",
        increments(NODE, w=1),
        [Ratio("rate", "plain", 0.5), RateOf("valkey"), Ratio("cpu", "valkey", 1)],
        with_old=False,
    ),
    "if3": Row(
        "three nodes, conditional PUT, 64 connections",
        conditional_puts(CLUSTER, w=2),
        [Ratio("cpu", "plain", 4)],
        with_old=False,
    ),
    "counter3": Row(
        "three nodes, increments of one key, 64 connections",
        increments(CLUSTER, w=2),
        [Ratio("rate", "plain", 0.5), RateOf("valkey")],
        with_old=False,
    ),
    "txn3": Row(
        "three nodes, transaction of two keys, 64 connections",
        transactions(64),
        [Ratio("rate", "conditional", 0.143)],
    ),
    "txn3one": Row("the same, 1 connection", transactions(1), [Ratio("p50", "conditional", 4.5)]),
    "transfer3": Row("three nodes, transfers between 10 accounts, 16 connections", turns(TRANSFER, kvstore=CLUSTER)),
}
