"""scenarios.py NAME NODES: runs a recipe of docs/recipes.md amid faults, and then without its safeguards."""

import json
import multiprocessing
import random
import re
import signal
import socket
import sqlite3
import ssl
import subprocess
import sys
import tempfile
import threading
import time
import traceback
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager, suppress
from http.server import BaseHTTPRequestHandler, HTTPServer
from itertools import chain, count, pairwise
from pathlib import Path
from types import SimpleNamespace
from unittest import TestCase, mock

DOCS = Path(__file__).parents[3] / "docs"
sys.path.insert(0, str(DOCS / "examples"))
from kvstore import Client, ConditionFailed, Error, Unavailable, UnknownOutcome, unchanged
from kvstore import _race as race
from mirror import mirror as mirror_into

NODES = sys.argv[2].split(",")
THREADS = 2
FORKS = 2
WORKERS = THREADS + FORKS
STEPS_PER_PHASE = 8
TIME_LIMIT_SECONDS = 600
raises = TestCase().assertRaises
unique = count(1_000_000)
forking = multiprocessing.get_context("fork")


class Violation(Exception):
    """The invariant of a recipe does not hold."""


def require(holds, message):
    if not holds:
        raise Violation(message)


def control(action, *nodes):
    for node in nodes:
        print(action, node, flush=True)
        input()


def settled(write, *arguments, **options):
    """Repeats a write until its outcome is known."""
    while True:
        with suppress(UnknownOutcome):
            return write(*arguments, **options)


def wait_until(condition):
    while not condition():
        time.sleep(0.05)


def load_recipes(edits):
    """Returns the functions of the page, after replacing the keys of `edits` in their text."""
    code = "\n".join(re.findall(r"```python\n(.*?)```", (DOCS / "recipes.md").read_text(), re.DOTALL))
    for old, new in {"LEASE_SECONDS = 30": "LEASE_SECONDS = 1", **edits}.items():
        assert old in code, old
        code = code.replace(old, new)
    names = {"position": [None]}
    exec(code, names)  # noqa: S102
    return SimpleNamespace(**names)


class LosesAnswers(Client):
    """Loses the first answer to each write that it may repeat, which kills do only rarely."""

    def __init__(self, nodes, **options):
        super().__init__(nodes, headers={"Loses-Answers": "yes"}, **options)


class LossyExchange(race.Exchange):
    def _check_status(self):
        request = self._request
        if "Loses-Answers" in self._hooks.header_lines() and request.repeats and not request.repeats.is_in_doubt:
            raise UnknownOutcome("the answer was lost")
        return super()._check_status()


class Overtaken(Client):
    """Lets `rival` run just before its first transaction."""

    def __init__(self, rival):
        super().__init__(NODES)
        self.rivals = [rival]

    def transaction(self, *items):
        if self.rivals:
            self.rivals.pop()()
        return super().transaction(*items)


def amid_faults(step):
    """Calls step(client, number) from threads and forks with one client, while each node is frozen and killed.

    Returns the result for each number.
    """
    shared = LosesAnswers(NODES, timeout=2, retry_for=120)
    shared.get("opens a connection for the forks to inherit")
    reports = forking.SimpleQueue()
    stop = forking.Event()
    results = {}

    def work(first):
        if multiprocessing.parent_process():
            signal.alarm(TIME_LIMIT_SECONDS)
        try:
            for number in count(first, WORKERS):
                if stop.is_set():
                    break
                reports.put(("step", (number, step(shared, number))))
            reports.put(("end", None))
        except Exception:  # noqa: BLE001
            reports.put(("failure", traceback.format_exc()))

    def receive(wanted, times):
        while times > 0:
            kind, content = reports.get()
            assert kind != "failure", content
            if kind == "step":
                results.update([content])
            times -= kind == wanted

    for first, kind in enumerate([forking.Process] * FORKS + [threading.Thread] * THREADS):
        kind(target=work, args=[first], daemon=True).start()
    for node in range(len(NODES)):
        for action in ("freeze", "thaw", "kill", "start"):
            while not reports.empty():
                receive("step", 1)
            receive("step", STEPS_PER_PHASE)
            control(action, node)
    stop.set()
    receive("end", WORKERS)
    return results


def needs_safeguard(case, edits):
    """`case` must pass with the recipes as they are, and violate its invariant after the edits."""
    case(recipes)
    with raises(Violation):
        case(load_recipes(edits))


def updates():
    def append(recipes, client, key, number, rivals=()):
        def change(document):
            for rival in rivals:
                append(recipes, kv, key, rival)
            return {"log": [*document.get("log", []), number]}

        recipes.update(client, key, change)

    def check(key, numbers):
        log = json.loads(kv.get(key).value)["log"]
        require(sorted(log) == numbers, log)

    def race(recipes):
        key = f"document{next(unique)}"
        append(recipes, kv, key, 1, rivals=iter([2]))
        check(key, [1, 2])

    def resumed(recipes):
        payment = next(unique)
        for _ in range(2):
            recipes.credit(LosesAnswers(NODES), payment, payment, 5)
        require(kv.get(f"accounts/{payment}").value == b"5", "a payment was credited twice")

    check("document", sorted(amid_faults(lambda client, number: append(recipes, client, "document", number))))
    needs_safeguard(race, {"json.dumps(document), unchanged(row)": 'json.dumps(document), "any"'})
    needs_safeguard(resumed, {'"if": "absent", "ttl": "30d"': '"ttl": "30d"'})


def sales():
    def placed(prefix):
        return {row.key.removeprefix("purchases/") for row in kv.scan(f"purchases/{prefix}")}

    def late_attempt(recipes):
        order = f"late{next(unique)}"
        assert not recipes.buy(kv, order, order)
        settled(kv.put, f"stock/{order}", "1")
        require(not recipes.buy(kv, order, order) and not placed(order), "a refused order was placed")

    settled(kv.batch, {"stock/book": "50", "stock/last": "1", "stock/rush": "40"})
    assert recipes.buy(LosesAnswers(NODES), "last", "last") and placed("last")
    needs_safeguard(late_attempt, {"idempotency_key=order_id,": ""})

    orders = amid_faults(lambda client, number: recipes.buy(client, "book", f"book{number}"))
    assert placed("book") == {f"book{number}" for number, is_placed in orders.items() if is_placed}
    assert len(placed("book")) == 50 and kv.get("stock/book").value == b"0"

    order_ids = [f"rush{number // 2}" for number in range(120)]
    with ThreadPoolExecutor(16) as pool:
        results = list(pool.map(lambda order_id: recipes.buy(kv, "rush", order_id), order_ids))
    sold = placed("rush")
    assert results == [order_id in sold for order_id in order_ids]
    assert len(sold) == 40 and kv.get("stock/rush").value == b"0"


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


def bookings():
    def step(client, number):
        start = number // WORKERS * 10 + random.Random(number).randrange(10)
        return recipes.book(client, "hall", str(number), start, start + 8)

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

    attempts = amid_faults(step)
    confirmed = {f"bookings/hall/{number}" for number, is_booked in attempts.items() if is_booked}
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
        return published.copy()

    def check():
        orders = {int(row.key.removeprefix("orders/")) for row in kv.scan("orders/")}
        require(orders == published, orders ^ published)

    def slow_writer(recipes):
        place_and_relay(recipes, Overtaken(lambda: place_and_relay(recipes, kv, next(unique))), next(unique))
        check()

    steps = amid_faults(lambda client, number: place_and_relay(recipes, client, number))
    published.update(*steps.values())
    assert set(steps) == published
    check()
    from_last_key = {'scan("outbox/")': 'scan("outbox/", position[0])', "kv.delete(event.key)": "position[0] = event.key"}
    needs_safeguard(slow_writer, from_last_key)


def events():
    now = time.time_ns() // 10**6

    def batch(number):
        return [{"id": f"{at:02}", "time": now + number} for at in range(20)]

    def late_event(recipes):
        source = next(unique)
        recipes.store_events(kv, source, [{"id": "a", "time": now - 2 * recipes.RETENTION_MS}])
        require(not recipes.newest_events(kv, source), "an event has outlived its retention")

    steps = amid_faults(lambda client, number: settled(recipes.store_events, client, "door", batch(number)))
    recipes.store_events(kv, "door", batch(max(steps)))
    stored = [event for number in sorted(steps) for event in batch(number)]
    assert [json.loads(row.value) for row in kv.scan("events/door/")] == stored
    assert recipes.newest_events(kv, "door") == stored[::-1][:50]
    needs_safeguard(late_event, {"ends=ends": 'ttl="1d"'})


def sessions():
    def step(client, number):
        session_id = recipes.log_in(client, number)
        assert recipes.use_session(client, session_id) == number
        recipes.log_out(client, session_id)
        return session_id

    def aged_session():
        session_id = recipes.log_in(kv, "data")
        settled(kv.expire, recipes.session_key(session_id), "10m")
        return session_id, kv.get(recipes.session_key(session_id))

    def renewal_after_logout(recipes):
        session_id, row = aged_session()
        recipes.log_out(kv, session_id)
        with mock.patch.object(kv, "get", return_value=row):
            recipes.use_session(kv, session_id)
        require(kv.get(row.key) is None, "the session is back")

    session_id, row = aged_session()
    assert session_id not in row.key
    wait_until(lambda: recipes.use_session(kv, session_id) == "data" and kv.get(row.key).ttl > 600)
    observed = mock.Mock(wraps=kv)
    recipes.use_session(observed, session_id)
    assert observed.method_calls == [mock.call.get(row.key)]
    with_put = {'expire(row.key, f"{SESSION_SECONDS}s", unchanged(row))': "put(row.key, row.value)"}
    needs_safeguard(renewal_after_logout, with_put)
    for session_id in amid_faults(step).values():
        assert recipes.use_session(kv, session_id) is None


def rates():
    waits = amid_faults(lambda client, number: recipes.seconds_to_wait(client, number // 20, limit=3, window="1h"))
    admitted = Counter(number // 20 for number, seconds in waits.items() if seconds == 0)
    assert max(admitted.values()) == 3, admitted
    refused = [seconds for seconds in waits.values() if seconds]
    assert 3600 - TIME_LIMIT_SECONDS <= min(refused) <= max(refused) <= 3601, refused


def queue():
    def names(client):
        return [row.key.removeprefix("queue/jobs/") for row in client.scan("queue/jobs/")]

    def finish(recipes, client, job):
        return recipes.finish(client, job, {"key": f"runs/{job.text}", "by": 1})

    def run_some(recipes, client):
        """Returns the numbers of the jobs whose results it has stored."""
        waiting = names(client)
        jobs = [recipes.claim(client, name) for name in random.sample(waiting, min(2, len(waiting)))]
        return [int(job.text) for job in jobs if job and finish(recipes, client, job)]

    def step(client, number):
        recipes.add_job(client, number, str(number))
        return run_some(recipes, client)

    def drain(recipes):
        stored = []
        while names(kv):
            stored += run_some(recipes, kv)
            time.sleep(0.01)
        return stored

    def check(numbers):
        for number in numbers:
            runs = kv.get(f"runs/{number}")
            require(runs and runs.value == b"1", runs)

    def stalled_worker(recipes):
        number = next(unique)
        recipes.add_job(LosesAnswers(NODES), number, str(number))
        while not (job := recipes.claim(kv, names(kv)[0])):
            time.sleep(0.01)
        drain(recipes)
        require(not finish(recipes, kv, job), "both workers have stored results")
        check([number])

    recipes.add_job(kv, "lost", "lost")
    job = recipes.claim(LosesAnswers(NODES), names(kv)[0])
    assert (job.text, job.attempt) == ("lost", 1) and not recipes.claim(kv, job.name)
    assert finish(recipes, kv, job)

    steps = amid_faults(step)
    assert sorted(chain(drain(recipes), *steps.values())) == sorted(steps)
    check(steps)
    needs_safeguard(stalled_worker, {', "if": f"present,{job.fence}"': ""})


def workers():
    recipes = load_recipes({"ATTEMPTS_MAX = 5": "ATTEMPTS_MAX = 2", "logging.error": "logging.debug"})
    observed = mock.Mock(wraps=kv)
    runs = []

    def run(text):
        runs.append(text)
        if text == "bad":
            raise ValueError(text)
        if text == "long":
            leases = (line for line in kv.watch("queue/leases/") if line.get("key", "").endswith("long"))
            first = next(leases)
            assert any(line.get("ends", 0) > first.get("ends", 0) for line in leases)
        return [{"key": f"done/{text}", "by": 1}]

    def requests_for(text):
        before = len(observed.method_calls)
        recipes.add_job(observed, text, text)
        wait_until(lambda: not any(kv.scan("queue/jobs/")))
        return len(observed.method_calls) - before

    # With a single worker, only a renewal can extend a lease.
    threading.Thread(target=recipes.work, args=[observed, run], daemon=True).start()
    requests_for("long")
    assert kv.get("done/long").value == b"1"
    requests_for("bad")
    assert [row.value for row in kv.scan("failed/")] == [b"bad"] and runs.count("bad") <= 2
    # On a busy machine, a short lease would expire before its job is finished.
    recipes.work.__globals__.update(LEASE_SECONDS=30)
    for _ in range(15):
        threading.Thread(target=recipes.work, args=[observed, run], daemon=True).start()
    wait_until(lambda: len(observed.watch.call_args_list) == 16)
    assert any(requests_for(str(number)) < 6 for number in range(30))


def sharing():
    def read_own(key):
        for _ in range(20):
            assert kv.get(key).value == key.encode()

    keys = [f"own/{number}" for number in range(8)]
    settled(kv.batch, {key: key for key in keys})
    forks = [forking.Process(target=read_own, args=[key]) for key in keys[:2]]
    for fork in forks:
        fork.start()
    with ThreadPoolExecutor(6) as pool:
        list(pool.map(read_own, keys[2:]))
    for fork in forks:
        fork.join()
        assert fork.exitcode == 0

    def assert_reset(listener):
        connection, _ = listener.accept()
        with connection, raises(ConnectionResetError):
            connection.makefile("rb").read()

    def fork_and_interrupt():
        forking.Process(target=time.sleep, args=[TIME_LIMIT_SECONDS], daemon=True).start()
        raise KeyboardInterrupt

    with socket.create_server(("127.0.0.1", 0)) as silent, mock.patch("kvstore._node.Node.open_spare"):
        shared = Client([f"127.0.0.1:{silent.getsockname()[1]}"], timeout=1)
        interruption = mock.patch("kvstore._connection.Connection.receive", side_effect=fork_and_interrupt)
        with interruption, raises(KeyboardInterrupt):
            shared.put("interrupted", "")
        assert_reset(silent)
        with raises(UnknownOutcome):
            shared.put("timed out", "")
        assert_reset(silent)
        shared.set_nodes([f"127.0.0.1:{silent.getsockname()[1]}", NODES[0]])
        with mock.patch("socket.getaddrinfo", wraps=socket.getaddrinfo) as look_up:
            ThreadPoolExecutor(1).submit(shared.with_options(timeout=10).get, "a").result()
        assert look_up.call_args_list[0].args != silent.getsockname()


@contextmanager
def answering(*answers):
    """Yields a client of a server that gives these answers, each a status and a body, and expects all to be used."""
    remaining = list(answers)

    class Handler(BaseHTTPRequestHandler):
        def do_GET(self):
            self.do_POST()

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
    partial_batch = (503, '{"error":"unavailable","outcome":"not_applied","failed_items":[1]}')
    for answer in [(503, '{"error":"uncertain","outcome":"unknown"}'), (502, "<html>"), partial_batch]:
        with answering(answer) as uncertain, raises(UnknownOutcome):
            uncertain.delete("a")

    without_tls = Client([f"https://{NODES[0]}"], tls=ssl.create_default_context())
    with TestCase().assertLogs("kvstore") as logs, raises(SystemExit):
        next(without_tls.watch("", on_break=sys.exit))
    assert f"cannot connect to {NODES[0]}" in logs.output[0], logs.output

    values = {"p/a b+é&": b"\xff\n", "p/empty": b"", "p/text": "\u2028".encode()}
    for key, value in values.items():
        settled(kv.put, key, value)
    assert {row.key: row.value for row in kv.scan("p/", page_rows=2)} == values
    assert [kv.get(key) for key in values] == list(kv.scan("p/"))
    with raises(ConditionFailed):
        kv.put("p/text", "other", unchanged(kv.get("absent")))
    with raises(Error) as refusal:
        kv.get("")
    assert refusal.exception.code == "missing_key"

    settled(kv.batch, {"p/empty": None, "p/new": b"\xff"}, ttl="1h")
    rows = kv.mget(["p/empty", "p/new", "p/text"])
    assert rows == {key: kv.get(key) for key in ["p/new", "p/text"]}
    assert 0 < rows["p/new"].ttl <= 3601 and rows["p/text"].ttl is None
    assert settled(kv.expire, "p/text", "1h") and 0 < kv.get("p/text").ttl <= 3601
    assert settled(kv.expire, "absent", "1h") is None
    assert len({settled(kv.put, "once", "", "absent", idempotency_key="a") for _ in range(2)}) == 1
    assert settled(kv.incr, "counter", -5) <= -5

    lines = Client(NODES).watch("w/")
    assert next(lines)["state"] == "begin"
    for node in range(len(NODES)):
        control("kill", node)
        settled(kv.put, f"w/{node}", "1")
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

    locked = mock.Mock(**{"executescript.side_effect": [sqlite3.OperationalError("database is locked"), SystemExit]})
    with raises(SystemExit):
        mirror_into(kv, "m/", locked)


signal.alarm(TIME_LIMIT_SECONDS)
race.Exchange = LossyExchange
kv = Client(NODES, retry_for=120)
recipes = load_recipes({})
globals()[sys.argv[1]]()
