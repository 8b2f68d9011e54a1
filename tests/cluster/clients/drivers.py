"""The other clients behind the interface of the Python client, so that one scenario tests all."""

import json
import os
import subprocess
import threading
from concurrent.futures import Future
from contextlib import contextmanager
from functools import cache, partial
from itertools import count
from pathlib import Path

import kvstore

ERRORS = {"KvError": kvstore.Error, "TypeError": ValueError}
OPTIONS = {"idempotency_key": "idempotencyKey", "page_rows": "pageRows", "minimum": "min", "maximum": "max"}
FIELDS = {"if": "condition", "if_value": "ifValue"}


class Driver:
    """A process that makes the calls of a client. Threads may share it."""

    def __init__(self, command):
        self.process = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True)
        self.lock = threading.Lock()
        self.ids = count()
        self.replies = {}
        threading.Thread(target=self.receive, daemon=True).start()

    def receive(self):
        for line in self.process.stdout:
            reply = json.loads(line, object_hook=decode)
            self.replies.pop(reply["id"]).set_result(reply)
        for waiting in self.replies.values():
            waiting.set_exception(EOFError("the driver has ended"))

    def call(self, target, method, *arguments):
        with self.lock:
            request = {"id": next(self.ids), "object": target, "method": method, "args": arguments}
            waiting = self.replies[request["id"]] = Future()
            text = json.dumps(request, default=lambda data: {"$bytes": data.hex()})
            print(text, file=self.process.stdin, flush=True)
        reply = waiting.result()
        if "error" in reply:
            kind = ERRORS.get(reply["error"]) or getattr(kvstore, reply["error"])
            error = kind(reply["message"], reply.get("code"))
            error.items = with_values(reply.get("items", []))
            raise error
        return reply.get("result")


driver = cache(Driver)


def decode(fields):
    if "$row" in fields:
        key, value, version, ttl = fields["$row"]
        return kvstore.Row(key, bytes.fromhex(value), version, ttl)
    return int(fields["$integer"]) if "$integer" in fields else fields


def with_values(results):
    return [{"value": result["row"].value.decode(), **result} if "row" in result else result for result in results]


class DrivenLease:
    def __init__(self, driver, index):
        self.call = partial(driver.call, index)
        self.token = self.call("token")
        self.guard = {"guardOf": index}

    @property
    def is_held(self):
        return self.call("isHeld")


class DrivenMap:
    def __init__(self, driver, index):
        self.call = partial(driver.call, index)

    def items(self):
        return [(key, row.value) for key, row in self.call("rows").items()]

    @property
    def age(self):
        return self.call("ageMs") / 1000


class DrivenClient:
    """A client in the driver that `command` starts. Options and results have the names of Node.js."""

    def __init__(self, nodes, token=None, timeout=10, retry_for=30, ca=None, hooks=None):
        options = {"token": token, "timeoutMs": timeout * 1000, "retryForMs": retry_for * 1000}
        if ca:
            options["tls"] = {"ca": Path(ca).read_text()}
        if hooks:
            options["hooks"] = str(hooks.folder)
        self.client = driver(self.command).call(0, "open", nodes, options)

    def call(self, method, *arguments, **options):
        renamed = {OPTIONS.get(name, name): value for name, value in options.items()}
        return driver(self.command).call(self.client, method, *arguments, renamed)

    def with_options(self, **options):
        names = {"timeout": "timeoutMs", "retry_for": "retryForMs"}
        renamed = {names.get(name, name): value * 1000 if name in names else value for name, value in options.items()}
        other = object.__new__(type(self))
        other.client = self.call("withOptions", **renamed)
        return other

    def set_nodes(self, nodes):
        self.call("setNodes", nodes)

    def __getattr__(self, method):
        return partial(self.call, method)

    def incr(self, key, by=1, **options):
        return self.call("incr", key, by={"$integer": str(by)}, **options)

    def transaction(self, *items, **options):
        renamed = [{FIELDS.get(name, name): value for name, value in item.items()} for item in items]
        return with_values(self.call("transaction", renamed, **options))

    def scan(self, prefix, **options):
        return self.iterate(self.call("scan", prefix, **options))

    def watch(self, prefix):
        return self.iterate(self.call("watch", prefix))

    @contextmanager
    def lock(self, key, ttl, name=None, wait=None):
        """`wait` is None or 0."""
        if name is None:
            index = self.call("lock" if wait is None else "tryLock", key, f"{ttl}s")
        else:
            index = self.call("campaign", key, name, f"{ttl}s")
        if index is None:
            raise kvstore.ConditionFailed("somebody else holds the key")
        lease = DrivenLease(driver(self.command), index)
        try:
            yield lease
        finally:
            lease.call("release")

    @contextmanager
    def live_map(self, prefix):
        values = DrivenMap(driver(self.command), self.call("mirror", prefix))
        try:
            yield values
        finally:
            values.call("stop")

    def iterate(self, iterator):
        while not (step := driver(self.command).call(iterator, "next"))["done"]:
            yield step["value"]

    @classmethod
    def pid(cls):
        return driver(cls.command).process.pid

    @classmethod
    def skip(cls, seconds):
        driver(cls.command).call(0, "skip", seconds * 1000)


class NodeClient(DrivenClient):
    command = ("node", Path(__file__).with_name("driver.mjs"))


class RustClient(DrivenClient):
    command = os.environ.get("RUST_DRIVER")


class GoClient(DrivenClient):
    command = (os.environ.get("GO_DRIVER"), "-driver")
