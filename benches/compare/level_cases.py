"""The requests that levels.py times, over HTTP, through the commands and through the clients."""

import http.client
import json
import random
import subprocess
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass
from enum import Enum
from functools import cached_property
from typing import Any
from urllib.parse import urlencode

from members import HOST
from processes import Failed

DEFAULT, ONE, ALL = "default", "one", "all"
TIMEOUT_S = 30
# The counts are primes, so that they match no size of a page or buffer.
ROWS_MIN, ROWS_MAX, DATA_BYTES = 23, 40_009, 8_000_000
FEW, MANY, REQUEST_BYTES = 3, 137, 1_000_000
FOLDER_ROWS, VERSIONS = 37, 7
# Consecutive calls use keys that are this far apart, and so lie in different blocks.
STRIDE = 7919
# Only these keys have history, which would slow down the writes of the others.
PREFIX_RULES = "prefix=past/ history=1h\n"

# Takes the level and the number of the call, which selects the member and the keys.
Call = Callable[[str, int], object]


class Kind(Enum):
    READ = 1
    # Reads the keys that it writes.
    UPDATE = 2
    WRITE = 3


@dataclass(frozen=True)
class Case:
    label: str
    kind: Kind
    call: Call
    # A request that always needs a majority is compared with this plain one at the level `one`.
    plain: Call | None = None
    # Runs before each call, and is not timed.
    prepare: Callable[[int], object] | None = None


@dataclass(frozen=True)
class Data:
    value_bytes: int

    @cached_property
    def value(self) -> str:
        return random.Random(0).randbytes(self.value_bytes).hex()[: self.value_bytes]

    @cached_property
    def rows(self) -> int:
        return max(ROWS_MIN, min(ROWS_MAX, DATA_BYTES // self.value_bytes))

    @cached_property
    def many(self) -> int:
        """Returns the number of rows in a large request."""
        return max(FEW, min(MANY, REQUEST_BYTES // self.value_bytes))

    @cached_property
    def all_keys(self) -> list[str]:
        return [f"rows/{row // FOLDER_ROWS:04}/{row:05}" for row in range(self.rows)]

    def key(self, number: int) -> str:
        return self.all_keys[number * STRIDE % self.rows]

    def keys(self, number: int, count: int) -> list[str]:
        return [self.key(number * count + offset) for offset in range(count)]

    def start(self, number: int) -> str:
        """Returns a key at which a range of `many` rows begins."""
        return self.all_keys[number * STRIDE % (self.rows - self.many + 1)]

    def under(self, prefix: str) -> list[str]:
        return [f"{prefix}{row:03}" for row in range(self.many)]

    def puts(self, keys: Iterable[str]) -> list[dict[str, object]]:
        return [{"key": key, "value": self.value} for key in keys]


def reads(keys: Iterable[str]) -> list[dict[str, object]]:
    return [{"key": key} for key in keys]


def items(entries: Sequence[object]) -> str:
    return json.dumps({"items": entries})


class Http:
    """Has a connection to each member."""

    def __init__(self, ports: Sequence[int]) -> None:
        self.connections = [http.client.HTTPConnection(HOST, port, timeout=TIMEOUT_S) for port in ports]

    def close(self) -> None:
        for connection in self.connections:
            connection.close()

    def send(
        self, level: str, number: int, request: str, body: str = "", headers: Mapping[str, str] = {}, status: int = 200
    ) -> http.client.HTTPMessage:
        """Sends a request such as "GET /scan?limit=1", and returns the headers of its response."""
        method, target = request.split()
        if level != DEFAULT:
            target += f"{'&' if '?' in target else '?'}consistency={level}"
        connection = self.connections[number % len(self.connections)]
        try:
            connection.request(method, target, body.encode() or None, headers)
            response = connection.getresponse()
            content = response.read()
        except (OSError, http.client.HTTPException) as error:
            connection.close()
            raise Failed(f"{request[:80]}: {error!r}") from error
        if response.status != status:
            raise Failed(f"{request[:80]}: status {response.status}: {content[:200].decode(errors='replace').strip()}")
        return response.headers

    def call(self, request: Callable[[int], str], body: Callable[[int], str] = lambda _: "", status: int = 200) -> Call:
        return lambda level, number: self.send(level, number, request(number), body(number), status=status)

    def store(self, entries: Sequence[object]) -> None:
        self.send(ALL, 0, "POST /batch", items(entries))

    def read_pages(self, level: str, number: int, request: str) -> None:
        headers = self.send(level, number, request)
        while cursor := headers["X-KV-Cursor"]:
            headers = self.send(level, number, f"{request}&cursor={cursor}")


def load(web: Http, data: Data) -> None:
    batch_rows = max(1, REQUEST_BYTES // (data.value_bytes + 50))
    for first in range(0, data.rows, batch_rows):
        web.store(data.puts(data.all_keys[first : first + batch_rows]))
    for _ in range(VERSIONS):
        web.store(data.puts(["past/key"]))
    # All rows of this queue but the last are deleted.
    queue = data.under("queue/")
    web.store(data.puts(queue))
    web.store([{"key": key, "delete": True} for key in queue[:-1]])


def http_gets(web: Http, data: Data) -> list[Case]:
    def with_header(name: str, value: str, status: int) -> Call:
        return lambda level, n: web.send(level, n, f"GET /kv/{data.key(n)}", headers={name: value}, status=status)

    def query(number: int) -> str:
        return urlencode([("key", key) for key in data.keys(number, FEW)])

    mget = web.call(lambda _: "POST /mget", lambda n: json.dumps({"keys": data.keys(n, data.many)}))
    few = web.call(lambda n: f"GET /mget?{query(n)}")
    get = web.call(lambda n: f"GET /kv/{data.key(n)}")
    snapshot = web.call(lambda _: "POST /txn", lambda n: items(reads(data.keys(n, FEW))))
    latest = web.call(lambda _: "GET /kv/past/key")
    version = web.send(ALL, 0, "GET /kv/past/key")["X-KV-Version"]
    calls = {
        "GET /kv": get,
        "GET /get": web.call(lambda n: f"GET /get?key={data.key(n)}"),
        "GET of a missing key": web.call(lambda n: f"GET /kv/{data.key(n)}x", status=404),
        "HEAD": web.call(lambda n: f"HEAD /kv/{data.key(n)}"),
        "GET with Range": with_header("Range", "bytes=0-0", 206),
        "GET with If-None-Match": with_header("If-None-Match", "*", 304),
        "GET with X-KV-After": lambda level, n: web.send(level, n, "GET /kv/past/key", headers={"X-KV-After": version}),
        f"/mget of {FEW}": few,
        f"/mget of {data.many}": mget,
    }
    return [
        *(Case(label, Kind.READ, call) for label, call in calls.items()),
        Case(f"/txn that reads {FEW}, against /mget", Kind.READ, snapshot, few),
        Case("GET with at=, against GET", Kind.READ, web.call(lambda _: f"GET /kv/past/key?at={version}"), latest),
        Case(
            f"/history of {VERSIONS}, against GET", Kind.READ, web.call(lambda _: "GET /history?key=past/key"), latest
        ),
    ]


def http_scans(web: Http, data: Data) -> list[Case]:
    def page(query: str) -> Call:
        return web.call(lambda n: f"GET /scan?prefix=rows/&start={data.start(n)}&{query}")

    def whole(query: str) -> Call:
        return web.call(lambda _: f"GET /scan?{query}")

    calls = {
        "scan of 1": page("limit=1"),
        f"scan of {data.many}": page(f"limit={data.many}"),
        f"scan of {data.many} as NDJSON": page(f"limit={data.many}&format=ndjson"),
        f"scan of {data.many} keys": page(f"limit={data.many}&keys=true"),
        f"scan of {data.many} sizes": page(f"limit={data.many}&format=ndjson&sizes=true"),
        f"scan of {data.many} in reverse": whole(f"prefix=rows/&limit={data.many}&reverse=true"),
        "scan of an empty prefix": web.call(lambda n: f"GET /scan?prefix={data.key(n)}/"),
        f"scan across {data.many - 1} deletions": whole("prefix=queue/&limit=1"),
        "scan of all, in pages of 1009": lambda level, n: web.read_pages(level, n, "GET /scan?prefix=rows/&limit=1009"),
        "scan of all, streamed": whole("prefix=rows/"),
        "scan that counts all": whole("prefix=rows/&count=true"),
        "scan with a delimiter": whole(f"prefix=rows/&delimiter=/&keys=true&limit={MANY}"),
    }
    return [Case(label, Kind.READ, call) for label, call in calls.items()]


def http_writes(web: Http, data: Data) -> list[Case]:
    def puts(path: str, count: int) -> Call:
        return web.call(lambda _: f"POST {path}", lambda n: items(data.puts(data.keys(n, count))))

    def put_with(query: str, status: int = 200) -> Call:
        return web.call(lambda n: f"PUT /kv/{data.key(n)}{query}", lambda _: data.value, status)

    def get_and_put(level: str, number: int) -> None:
        version = web.send(level, number, f"GET /kv/{data.key(number)}")["X-KV-Version"]
        put_with(f"?if={version}" if level == DEFAULT else "")(level, number)

    put, small_put = put_with(""), web.call(lambda n: f"PUT /kv/plain/{n}", lambda _: "1")
    post = web.call(lambda _: "POST /put", lambda n: json.dumps(data.puts([data.key(n)])[0]))
    expire = web.call(lambda n: f"POST /expire?key={data.key(n)}&ttl=1h")
    counts = dict.fromkeys([FEW, data.many])
    return [
        Case("PUT with if=present, against PUT", Kind.UPDATE, put_with("?if=present"), put),
        Case("PUT whose condition is false, against PUT", Kind.UPDATE, put_with("?if=absent", 412), put),
        Case("GET and PUT with if=VERSION, against GET and PUT", Kind.UPDATE, get_and_put, get_and_put),
        Case("/expire, against PUT", Kind.UPDATE, expire, put),
        *(Case(f"/txn of {it}, against /batch", Kind.UPDATE, puts("/txn", it), puts("/batch", it)) for it in counts),
        Case("/incr, against PUT", Kind.WRITE, web.call(lambda n: f"POST /incr?key=counters/{n % MANY}"), small_put),
        Case("PUT /kv", Kind.WRITE, put),
        Case("POST /put", Kind.WRITE, post),
        Case("PUT with ttl", Kind.WRITE, put_with("?ttl=1h")),
        *(Case(f"/batch of {count}", Kind.WRITE, puts("/batch", count)) for count in counts),
        deletion("DELETE", web, data, web.call(lambda n: f"DELETE /kv/gone/{n}")),
        prefix_deletion("/delete?prefix", web, data, web.call(lambda n: f"POST /delete?prefix=gone/{n}/")),
    ]


def deletion(label: str, web: Http, data: Data, call: Call) -> Case:
    return Case(label, Kind.WRITE, call, prepare=lambda n: web.store(data.puts([f"gone/{n}"])))


def prefix_deletion(label: str, web: Http, data: Data, call: Call) -> Case:
    def prepare(number: int) -> None:
        web.store(data.puts(data.under(f"gone/{number}/")))

    return Case(f"{label} of {data.many}", Kind.WRITE, call, prepare=prepare)


def http_cases(web: Http, data: Data) -> list[Case]:
    return [*http_gets(web, data), *http_scans(web, data), *http_writes(web, data)]


@dataclass(frozen=True)
class Commands:
    program: str
    ports: Sequence[int]

    def run(self, level: str, number: int, words: str, text: str) -> None:
        name, *rest = words.split()
        flags = ["-url", f"{HOST}:{self.ports[number % len(self.ports)]}"]
        if level != DEFAULT:
            flags += ["-consistency", level]
        command = [self.program, name, *flags, *rest]
        ended = subprocess.run(
            command, input=text.encode(), stdout=subprocess.DEVNULL, stderr=subprocess.PIPE, check=False
        )
        if ended.returncode != 0:
            raise Failed(
                f"{name} exited with {ended.returncode}: {ended.stderr[-200:].decode(errors='replace').strip()}"
            )

    def call(self, words: Callable[[int], str], text: Callable[[int], str] = lambda _: "") -> Call:
        """`text` returns the standard input."""
        return lambda level, number: self.run(level, number, words(number), text(number))


def command_cases(commands: Commands, web: Http, data: Data) -> list[Case]:
    def fixed(words: str) -> Call:
        return commands.call(lambda _: words)

    def put_with(flags: str) -> Call:
        return commands.call(lambda n: f"put {flags} {data.key(n)}", lambda _: data.value)

    def importing(flags: str, keys: Callable[[int], list[str]]) -> Call:
        return commands.call(lambda _: f"import {flags}", lambda n: "\n".join(map(json.dumps, data.puts(keys(n)))))

    put, small_put = put_with(""), commands.call(lambda n: f"put plain/{n} 1")
    txn = commands.call(lambda _: "txn", lambda n: items(data.puts(data.keys(n, FEW))))
    scan = commands.call(lambda n: f"scan -start {data.start(n)} -limit {data.many} rows/")
    new_rows = importing("-if absent", lambda n: data.under(f"new/{n}/"))
    plain_rows = importing("", lambda n: data.under(f"new/{n}/"))
    import_rows = data.rows // 4
    return [
        Case("get", Kind.READ, commands.call(lambda n: f"get {data.key(n)}")),
        Case(f"scan of {data.many}", Kind.READ, scan),
        Case("scan of all", Kind.READ, fixed("scan rows/")),
        Case("scan -keys of all", Kind.READ, fixed("scan -keys rows/")),
        Case("ls", Kind.READ, fixed("ls rows/")),
        Case("du", Kind.READ, fixed("du rows/")),
        Case("export", Kind.READ, fixed("export -prefix rows/")),
        Case("history, against get", Kind.READ, fixed("history past/key"), fixed("get past/key")),
        Case("put -if present, against put", Kind.UPDATE, put_with("-if present"), put),
        Case("expire, against put", Kind.UPDATE, commands.call(lambda n: f"expire {data.key(n)} 1h"), put),
        Case(f"txn of {FEW}, against put", Kind.UPDATE, txn, put),
        Case("incr, against put", Kind.WRITE, commands.call(lambda n: f"incr counters/{n % MANY}"), small_put),
        Case("lock, against put", Kind.WRITE, commands.call(lambda n: f"lock locks/{n} -- true"), small_put),
        Case("put", Kind.WRITE, put),
        Case(f"import of {import_rows}", Kind.WRITE, importing("", lambda _: data.all_keys[:import_rows])),
        Case(f"import -if absent of {data.many}, against import", Kind.WRITE, new_rows, plain_rows),
        deletion("del", web, data, commands.call(lambda n: f"del gone/{n}")),
        prefix_deletion("del -prefix", web, data, commands.call(lambda n: f"del -prefix gone/{n}/")),
    ]


def client_cases(client: Any, web: Http, data: Data) -> list[Case]:
    """`client` has the interface of the Python client."""
    at = {DEFAULT: client, ONE: client.with_options(consistency=ONE)}

    def get(level: str, number: int) -> None:
        if at[level].get(data.key(number)) is None:
            raise Failed("a key was not found")

    def scan(level: str, number: int) -> None:
        if len(list(at[level].scan("rows/", start=data.start(number), limit=data.many))) != data.many:
            raise Failed("rows were not found")

    def batch_of(count: int) -> Call:
        return lambda level, n: at[level].batch(dict.fromkeys(data.keys(n, count), data.value))

    def put(level: str, number: int) -> None:
        at[level].put(data.key(number), data.value)

    def put_if_present(_: str, number: int) -> None:
        client.put(data.key(number), data.value, condition="present")

    def transaction(_: str, number: int) -> None:
        client.transaction(*data.puts(data.keys(number, FEW)))

    def small_put(level: str, number: int) -> None:
        at[level].put(f"plain/{number}", "1")

    return [
        Case("get", Kind.READ, get),
        Case(f"mget of {data.many}", Kind.READ, lambda level, n: at[level].mget(data.keys(n, data.many))),
        Case(f"scan of {data.many}", Kind.READ, scan),
        Case("conditional put, against put", Kind.UPDATE, put_if_present, put),
        Case("expire, against put", Kind.UPDATE, lambda _, n: client.expire(data.key(n), "1h"), put),
        Case(f"transaction of {FEW}, against batch", Kind.UPDATE, transaction, batch_of(FEW)),
        Case("incr, against put", Kind.WRITE, lambda _, n: client.incr(f"counters/{n % MANY}"), small_put),
        Case("put", Kind.WRITE, put),
        Case(f"batch of {data.many}", Kind.WRITE, batch_of(data.many)),
        deletion("delete", web, data, lambda level, n: at[level].delete(f"gone/{n}")),
    ]
