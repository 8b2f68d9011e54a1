"""scenarios.py NAME NODES: runs a recipe of docs/recipes.md amid kills, and then without each of its safeguards."""

import json
import random
import re
import signal
import sqlite3
import subprocess
import sys
import tempfile
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager, suppress
from http.server import BaseHTTPRequestHandler, HTTPServer
from itertools import count, pairwise
from pathlib import Path
from types import SimpleNamespace
from unittest import TestCase, mock

DOCS = Path(__file__).parents[3] / "docs"
sys.path.insert(0, str(DOCS / "examples"))
from kvstore import Client, ConditionFailed, Error, Unavailable, UnknownOutcome, unchanged

NODES = sys.argv[2].split(",")
WORKERS = 4
STEPS_PER_PHASE = 12
raises = TestCase().assertRaises
unique = count()


class Violation(Exception):
    """The invariant of a recipe does not hold."""


def require(holds, message):
    if not holds:
        raise Violation(message)


def control(action, *nodes):
    for node in nodes:
        print(action, node, flush=True)
        input()


def load_recipes(edits):
    """Returns the functions of the page, after replacing the keys of `edits` in their text."""
    code = "\n".join(re.findall(r"```python\n(.*?)```", (DOCS / "recipes.md").read_text(), re.DOTALL))
    for old, new in edits.items():
        assert old in code, old
        code = code.replace(old, new)
    names = {"position": [None]}
    exec(code, names)  # noqa: S102
    return SimpleNamespace(**names)


class LosesAnswers(Client):
    """Loses the answer to its first transaction and to every fourth after it, which kills do only rarely."""

    applied = 0

    def transaction(self, *items):
        results = super().transaction(*items)
        self.applied += 1
        if self.applied % 4 == 1:
            raise UnknownOutcome("the answer was lost")
        return results


class Overtaken(Client):
    """Lets `rival` run just before its first transaction."""

    def __init__(self, rival):
        super().__init__(NODES)
        self.rivals = [rival]

    def transaction(self, *items):
        if self.rivals:
            self.rivals.pop()()
        return super().transaction(*items)


def amid_kills(step):
    """Calls step(client, number) from several threads, while each node is killed and started again."""
    finished = []
    stop = threading.Event()

    def work():
        client = LosesAnswers(NODES, retry_for=120)
        while not stop.is_set():
            number = next(unique)
            step(client, number)
            finished.append(number)

    with ThreadPoolExecutor(WORKERS) as pool:
        workers = [pool.submit(work) for _ in range(WORKERS)]
        try:
            for node in range(len(NODES)):
                for action in ("kill", "start"):
                    target = len(finished) + STEPS_PER_PHASE
                    while len(finished) < target and not any(worker.done() for worker in workers):
                        time.sleep(0.01)
                    control(action, node)
        finally:
            stop.set()
    for worker in workers:
        worker.result()
    return sorted(finished)


def needs_safeguard(case, edits):
    """`case` must pass with the recipes as they are, and violate its invariant after the edits."""
    case(recipes)
    with raises(Violation):
        case(load_recipes(edits))


def updates():
    def append(recipes, client, key, number):
        recipes.update_once(client, key, number, lambda document: {"log": [*document.get("log", []), number]})

    def check(key, numbers):
        log = json.loads(kv.get(key).value)["log"]
        require(sorted(log) == numbers, log)

    def lost_answer(recipes):
        number = next(unique)
        append(recipes, LosesAnswers(NODES), f"document{number}", number)
        check(f"document{number}", [number])

    check("document", amid_kills(lambda client, number: append(recipes, client, "document", number)))
    needs_safeguard(lost_answer, {'{"key": receipt, "value": key, "if": "absent", "ttl": "7d"},': ""})


class ScansAtStaleNode(Client):
    """For its first scan, only node 2 is up, which has been down until then. The others return after one attempt."""

    def __init__(self, consistency):
        super().__init__(NODES[:2], consistency=consistency)
        self.stale = [Client(NODES[2:], consistency=consistency, retry_for=2)]

    def scan(self, prefix):
        if self.stale:
            control("kill", 0, 1)
            control("start", 2)
            try:
                with suppress(Unavailable):
                    return list(self.stale.pop().scan(prefix))
            finally:
                control("start", 0, 1)
        return super().scan(prefix)

    def get(self, key):
        return kv.get(key)

    def transaction(self, *items):
        # A failed attempt would be followed by a second scan, and so hide what the first one has missed.
        while True:
            with suppress(UnknownOutcome):
                return super().transaction(*items)


def bookings():
    confirmed = set()

    def step(client, number):
        start = number // WORKERS * 10 + random.Random(number).randrange(10)
        if recipes.book(client, "hall", str(number), start, start + 8):
            confirmed.add(f"bookings/hall/{number}")

    def check(room):
        booked = [json.loads(row.value) for row in kv.scan(f"bookings/{room}/")]
        for earlier, later in pairwise(sorted(booked, key=lambda booking: booking["start"])):
            require(earlier["end"] <= later["start"], (earlier, later))

    def race(recipes):
        room = next(unique)
        recipes.book(Overtaken(lambda: recipes.book(kv, room, "first", 0, 2)), room, "second", 1, 3)
        check(room)

    def stale_scan(consistency):
        room = next(unique)
        control("kill", 2)
        recipes.book(kv, room, "first", 0, 2)
        recipes.book(ScansAtStaleNode(consistency), room, "second", 1, 3)
        check(room)

    attempts = amid_kills(step)
    check("hall")
    assert 0 < len(confirmed) < len(attempts)
    assert confirmed == {row.key for row in kv.scan("bookings/hall/")}
    needs_safeguard(race, {', "if": unchanged(guard)': ""})
    stale_scan("quorum")
    with raises(Violation):
        stale_scan("one")


def outbox():
    published = set()

    def place_and_relay(recipes, client, number):
        recipes.place_order(client, str(number), {})
        recipes.relay(client, lambda event: published.add(int(event.value)))

    def check():
        orders = {int(row.key.removeprefix("orders/")) for row in kv.scan("orders/")}
        require(orders == published, orders ^ published)

    def slow_writer(recipes):
        place_and_relay(recipes, Overtaken(lambda: place_and_relay(recipes, kv, next(unique))), next(unique))
        check()

    assert amid_kills(lambda client, number: place_and_relay(recipes, client, number)) == sorted(published)
    check()
    from_last_key = {'scan("outbox/")': 'scan("outbox/", position[0])', "kv.delete(event.key)": "position[0] = event.key"}
    needs_safeguard(slow_writer, from_last_key)


def queue():
    def add(client, number):
        while client.get(f"runs/{number:06}") is None:
            with suppress(ConditionFailed, UnknownOutcome):
                runs = {"key": f"runs/{number:06}", "value": "0", "if": "absent"}
                client.transaction(runs, {"key": f"jobs/{number:06}", "value": runs["key"]})

    def finish(recipes, client, claimed):
        if claimed:
            job, lease = claimed
            recipes.finish(client, job, lease, {"key": job.value.decode(), "by": 1})

    def step(client, number):
        add(client, number)
        finish(recipes, client, recipes.claim(client, "2s"))

    def drain(recipes):
        while any(kv.scan("jobs/")):
            finish(recipes, kv, recipes.claim(kv))
            time.sleep(0.01)

    def check(numbers):
        for number in numbers:
            runs = kv.get(f"runs/{number:06}")
            require(runs.value == b"1", runs)

    def stalled_worker(recipes, comes_back=True):
        number = next(unique)
        add(kv, number)
        claimed = None
        while not claimed and any(kv.scan("jobs/")):
            claimed = recipes.claim(kv, "1s")
        drain(recipes)
        if comes_back:
            finish(recipes, kv, claimed)
        check([number])

    numbers = amid_kills(step)
    drain(recipes)
    check(numbers)
    needs_safeguard(stalled_worker, {', "if": f"present,{lease}"': ""})
    delete_at_once = {'job.key, "if": "present"': 'job.key, "delete": True, "if": "present"'}
    needs_safeguard(lambda recipes: stalled_worker(recipes, comes_back=False), delete_at_once)


@contextmanager
def answering(*answers):
    """Yields a client of a server that gives these answers, each a status and a body, and expects all to be used."""
    remaining = list(answers)

    class Handler(BaseHTTPRequestHandler):
        def do_POST(self):
            status, body = remaining.pop(0)
            self.send_response_only(status)
            self.send_header("Retry-After", "3")
            self.end_headers()
            self.wfile.write(body.encode())

    with HTTPServer(("127.0.0.1", 0), Handler) as server:
        threading.Thread(target=server.serve_forever, args=[0.01], daemon=True).start()
        yield Client([f"127.0.0.1:{server.server_port}"])
        server.shutdown()
    assert not remaining


def client():
    refusals = [(429, '{"error":"rate_limited"}'), (503, '{"error":"unavailable","outcome":"not_applied"}')]
    with answering(*refusals, (200, "")) as refused, mock.patch("time.sleep") as sleep:
        refused.delete("a")
        assert [int(call.args[0]) for call in sleep.call_args_list] == [3, 3]
    for answer in [(503, '{"error":"uncertain","outcome":"unknown"}'), (502, "<html>")]:
        with answering(answer) as uncertain, raises(UnknownOutcome):
            uncertain.delete("a")

    def put(key, value):
        while True:
            with suppress(UnknownOutcome):
                return kv.put(key, value)

    values = {"p/a b+é&": b"\xff\n", "p/empty": b"", "p/text": "\u2028".encode()}
    for key, value in values.items():
        put(key, value)
    assert {row.key: row.value for row in kv.scan("p/", page_rows=2)} == values
    assert [kv.get(key) for key in values] == list(kv.scan("p/"))
    with raises(ConditionFailed):
        kv.put("p/text", "other", unchanged(kv.get("absent")))
    with raises(Error) as refusal:
        kv.get("")
    assert refusal.exception.code == "missing_key"

    lines = Client(NODES).watch("w/")
    assert next(lines)["state"] == "begin"
    for node in range(len(NODES)):
        control("kill", node)
        put(f"w/{node}", "1")
        assert any(line.get("key") == f"w/{node}" for line in lines)
        control("start", node)


def mirror():
    """Changes keys while docs/examples/mirror.py is not running, and then kills all nodes."""

    def mirrored(file):
        with closing(sqlite3.connect(file)) as db, suppress(sqlite3.OperationalError):
            return dict(db.execute("SELECT key, value FROM rows"))

    def write(method, *arguments):
        while True:
            with suppress(UnknownOutcome):
                return getattr(Client(NODES, consistency="all", retry_for=120), method)(*arguments)

    printed = ""
    write("put", "m/stays", b"")
    with tempfile.TemporaryDirectory() as folder:
        file = f"{folder}/mirror.db"
        for step, node in enumerate(NODES):
            write("put", f"m/{step}", b"\xff")
            write("delete", f"m/{step - 1}")
            control("kill", 0, 1, 2)
            control("start", 0, 1, 2)
            command = [sys.executable, "-B", DOCS / "examples/mirror.py", file, "m/", node]
            with subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as program:
                deadline = time.monotonic() + 60
                try:
                    while (rows := mirrored(file)) != {"m/stays": b"", f"m/{step}": b"\xff"}:
                        assert time.monotonic() < deadline, rows
                        time.sleep(0.05)
                finally:
                    program.kill()
                printed += program.stdout.read()
    assert printed == "fetching all keys: start\n", printed


signal.alarm(300)
kv = Client(NODES, retry_for=120)
recipes = load_recipes({})
globals()[sys.argv[1]]()
