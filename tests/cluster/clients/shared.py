"""shared.py GROUP NODES LANGUAGE..: runs a group of scenarios with the client of each language.

The nodes offer TLS with the files in the scratch folder CERTIFICATES, and require CLIENT_TOKEN.
"""

import os
import re
import shutil
import signal
import socket
import ssl
import subprocess
import sys
import tempfile
import threading
import time
from collections import Counter
from concurrent.futures import ThreadPoolExecutor, wait
from contextlib import suppress
from email.utils import formatdate
from functools import partial
from itertools import count, product
from pathlib import Path
from unittest import TestCase

import kvstore
from drivers import GoClient, NodeClient, RustClient
from hooks import Hooks
from kvstore import ConditionFailed, Error, LeaseLost, Unavailable, UnknownOutcome, unchanged
from kvstore._cluster import CALLS_PER_HEDGE, HEDGE_BURST, HEDGES_PER_SECOND, RETRIES_PER_SECOND, RETRY_BURST
from kvstore._node import OVERDUE_SECONDS
from kvstore._nodes import IDLE_CONNECTIONS_MAX
from kvstore._queues import REQUESTS_PER_KEY, TRANSACTIONS_PER_KEY
from python_clients import AsyncioClient, PythonClient
from servers import Relay, down, running, silent, stub, stubs

NODES = sys.argv[2].split(",")
TOKEN = os.environ["CLIENT_TOKEN"]
CERTIFICATES = os.environ["CERTIFICATES"]
CA_FILE = f"{CERTIFICATES}/ca.pem"
DOCS = Path(__file__).parents[3] / "docs"
TIME_LIMIT_SECONDS = 280
# A client that wrongly retries for this long exceeds the time limit.
FOR_EVER = 2 * TIME_LIMIT_SECONDS
POOLED_CONNECTIONS = 20
# More calls than a client has connections.
RUSH = 100
CONCURRENT_REQUESTS = 64
# The connections that a client closes must end before they would expire.
CLOSING_SECONDS = 40
KILLED_WRITERS = 16
WRITERS = 3
WRITES_PER_PHASE = 3
FROM_NODE = ("Server", "kvstore")
RATE_LIMITED = (429, '{"error":"rate_limited"}')
OVERLOADED = (503, '{"error":"overloaded","outcome":"not_applied"}', FROM_NODE, ("Retry-After", "1"))
NO_ITEMS = (200, '{"items":[]}', ("X-KV-Version", "1"))
# This serves as the answer to any call but an increment, and as a page of a scan.
ANY_ANSWER = (200, '{"items":[],"next":"a","end":true}\n', ("X-KV-Version", "1"))
NO_RECEIPTS = [(400, f'{{"error":"{code}"}}') for code in ["no_receipts", "unknown_header", "bad_condition"]]
TOO_LATE = (410, '{"error":"too_late","outcome":"unknown"}')
# The writes that a client repeats, each with its answer.
REPEATED_WRITES = [
    (lambda kv, key: kv.incr(key), (200, "1")),
    (lambda kv, key: kv.transaction({"key": key, "by": 1}), NO_ITEMS),
    (lambda kv, key: kv.put(key, "", condition="absent"), NO_ITEMS),
    (lambda kv, key: kv.delete(key, condition="any"), NO_ITEMS),
    (lambda kv, key: kv.expire(key, "1h"), NO_ITEMS),
]
# A call that has been held for this long is overdue, even if the client's timers are late.
SURELY_OVERDUE_SECONDS = 4 * OVERDUE_SECONDS
# Such a lease is renewed after 4.7 s, and has another 9.3 s for that on a busy machine.
SHORT_TTL = 20
raises = TestCase().assertRaises


def control(action, node):
    print(action, node, flush=True)
    input()


def settled(write, *arguments, **options):
    """Repeats a write until its outcome is known."""
    while True:
        with suppress(UnknownOutcome):
            return write(*arguments, **options)


def wait_until(condition):
    while not condition():
        time.sleep(0.01)


def start_all(pool, calls):
    """Returns the futures of the calls, once each has a running thread."""
    started = threading.Semaphore(0)

    def run(call):
        started.release()
        return call()

    futures = [pool.submit(run, call) for call in calls]
    for _ in calls:
        started.acquire()
    return futures


def keys_and_values_are_exact(Client, prefix):
    kv = Client(NODES, TOKEN)
    values = {"..": bytes(range(256)), "__proto__": b"", "a b+é&%2F#?/../": "\ufeff\u2028\n".encode(), "\0": b"\xff"}
    values["large"] = b"\xff" * 100_000
    for key, value in values.items():
        version = settled(kv.put, key, value)
        assert kv.get(key) == kvstore.Row(key, value, version)
    assert {key: row.value for key, row in kv.mget([*values, "absent"]).items()} == values
    settled(kv.batch, dict.fromkeys(values))
    assert kv.mget(list(values)) == {} == kv.mget([])

    # The longest keys make the longest headers of a page.
    keys = [f"{prefix}/{number}{'é' * 2040}" for number in range(3)]
    settled(kv.batch, dict.fromkeys(keys, b"\xff"))
    assert list(kv.scan(f"{prefix}/", page_rows=2)) == [kv.get(key) for key in keys]
    assert [row.key for row in kv.scan(f"{prefix}/", start=f"{prefix}/1")] == keys[1:]


def large_values_keep_their_keys_and_options(Client, prefix):
    hooks, value = Hooks(CERTIFICATES, TOKEN), bytes(range(256)) * 100
    kv = Client(NODES, hooks=hooks)
    for key in [f"{prefix}/{end}" for end in ["a.b/c:d-e", "../a", "a//b", "a/", "a?b", "a%2Fb", "a\n", "é"]]:
        version = kv.put(key, value, condition="absent", ttl="1h")
        row = kv.get(key)
        assert (row.value, row.version) == (value, version) and row.ttl > 3000
        with raises(ConditionFailed):
            kv.put(key, value, condition="absent")
    assert {path for _, path, *_ in hooks.attempts()} <= {"/ready", "/get", "/put", "/kv/"}


def a_scan_pages_from_the_longest_start(Client, prefix):
    kv = Client(NODES, TOKEN)
    keys = [f"{prefix}/{'é' * 2040}{number}" for number in range(4)]
    settled(kv.batch, dict.fromkeys(keys, ""))
    assert [row.key for row in kv.scan(f"{prefix}/", start=keys[1], page_rows=1)] == keys[1:]


def a_scan_pages_within_the_longest_prefix(Client, key):
    kv = Client(NODES, TOKEN)
    stem = f"{key}/{'é😀' * 680}"
    keys = [stem + end for end in ["a", "b1", "b2", "b3", "c"]]
    settled(kv.batch, dict.fromkeys(keys, ""))
    assert [row.key for row in kv.scan(f"{stem}b", page_rows=2)] == keys[1:4]
    assert [row.key for row in kv.scan(f"{stem}b", reverse=True, page_rows=2)] == keys[3:0:-1]


def a_scan_continues_within_a_long_prefix(Client, key):
    kv = Client(NODES, TOKEN)
    for length in [1400, 2040]:
        stem = f"{key}/{length}{'é' * length}"
        keys = [stem + end for end in ["a", "b1", "b2", "b3", "c"]]
        settled(kv.batch, dict.fromkeys(keys, ""))
        for options, expected in [
            ({"after": keys[1]}, keys[2:4]),
            ({"after": keys[3], "reverse": True}, keys[2:0:-1]),
            ({"start": keys[2], "end": keys[2]}, keys[2:3]),
            ({"start": keys[0]}, keys[1:4]),
            ({"end": keys[4], "reverse": True}, keys[3:0:-1]),
            ({"start": keys[4]}, []),
            ({"end": keys[0], "reverse": True}, []),
        ]:
            assert [row.key for row in kv.scan(f"{stem}b", page_rows=2, **options)] == expected, list(options)


def a_scan_takes_a_range_a_direction_and_a_limit(Client, prefix):
    kv = Client(NODES, TOKEN)
    for stem in [f"{prefix}/", f"{prefix}/{'é' * 2040}"]:
        # In UTF-16, the fourth key would come before the third.
        keys = [stem + end for end in ["a", "b", "\uffff", "😀", "😁"]]
        settled(kv.batch, dict.fromkeys(keys, ""))
        for options, expected in [
            ({"end": keys[3]}, keys[:4]),
            ({"start": keys[1], "end": keys[3]}, keys[1:4]),
            ({"start": keys[1], "end": keys[3], "reverse": True}, keys[3:0:-1]),
            ({"start": keys[3], "end": keys[1]}, []),
            ({"reverse": True, "limit": 3}, keys[:1:-1]),
            ({"limit": 9}, keys),
            ({"limit": 0}, keys if Client is GoClient else []),
            ({"after": keys[1], "limit": 2}, keys[2:4]),
            ({"after": keys[1] + "x", "limit": 1}, keys[2:3]),
            ({"after": keys[2], "start": keys[0], "end": keys[3]}, keys[3:4]),
            ({"after": keys[0], "start": keys[2]}, keys[2:]),
            ({"after": keys[4]}, []),
            ({"after": keys[3], "reverse": True}, keys[2::-1]),
            ({"after": keys[2], "end": keys[3], "reverse": True, "limit": 1}, keys[1:2]),
            ({"after": keys[4], "end": keys[1], "reverse": True}, keys[1::-1]),
            ({"after": keys[0], "reverse": True}, []),
            ({"after": "", "reverse": True}, keys[::-1]),
            ({"after": "a"}, keys),
            ({"after": "z"}, []),
            ({"after": "a", "reverse": True}, []),
        ]:
            assert [row.key for row in kv.scan(f"{prefix}/", page_rows=2, **options)] == expected, list(options)
        settled(kv.batch, dict.fromkeys(keys))


def events_expire_together_and_the_newest_come_first(Client, prefix):
    kv = Client(NODES, TOKEN)
    keys = [f"{prefix}/{number:03}" for number in range(60)]
    settled(kv.batch, dict.fromkeys(keys, "event"), ends=int(time.time() + 3600) * 1000)
    newest = list(kv.scan(f"{prefix}/", reverse=True, limit=50))
    assert [row.key for row in newest] == keys[::-1][:50]
    assert all(3000 < row.ttl <= 3601 for row in newest)


def conditions_counters_and_expiries_work(Client, key):
    kv = Client(NODES, TOKEN)
    assert len({settled(kv.put, key, "a", condition="absent", idempotency_key="once") for _ in range(2)}) == 1
    with raises(ConditionFailed):
        settled(kv.delete, key, condition=unchanged(None))
    assert kv.get(key).ttl is None
    assert settled(kv.expire, key, "1h") == kv.get(key).version
    assert 3000 < kv.get(key).ttl <= 3601 and 3000 < kv.mget([key])[key].ttl <= 3601
    settled(kv.delete, key)
    assert kv.get(key) is None and settled(kv.expire, key, "1h") is None

    assert kv.incr(key, 2**62 + 1) == 2**62 + 1
    with raises(ConditionFailed):
        kv.incr(key, maximum=5)
    results = kv.transaction({"key": key, "by": 2, "min": 0}, {"key": f"{key}/new", "value": b"\xff", "ttl": "1h"})
    assert results[0]["value"] == str(2**62 + 3)
    assert kv.get(f"{key}/new") == kvstore.Row(f"{key}/new", b"\xff", results[1]["version"])
    assert "value" not in kv.transaction({"key": f"{key}/never"})[0]

    row = kv.get(key)
    version = kv.put(key, "b", condition=unchanged(row))
    with raises(ConditionFailed):
        kv.put(key, "c", condition=unchanged(row))
    for condition in [version, "present", "any"]:
        kv.put(key, "c", condition=condition, ttl="1h")
    assert kv.get(key).ttl > 3000


def a_failed_transaction_has_its_items(Client, key):
    kv = Client(NODES, TOKEN)
    stock, receipt, never = f"{key}/stock", f"{key}/receipt", f"{key}/never"
    settled(kv.put, stock, "0")
    version = settled(kv.put, receipt, "placed")
    with raises(ConditionFailed) as failure:
        kv.transaction(
            {"key": stock, "by": -1, "min": 0},
            {"key": key, "value": ""},
            {"key": receipt, "value": "again", "if": "absent"},
            {"key": never, "if": "present"},
        )
    items = failure.exception.items
    assert [(item["key"], item.get("value")) for item in items] == [(stock, "0"), (receipt, "placed"), (never, None)]
    assert items[1]["version"] == version
    with raises(Error) as failure:
        kv.transaction({"key": receipt, "by": 1})
    assert [item["value"] for item in failure.exception.items] == ["placed"]
    with raises(ConditionFailed) as failure:
        kv.put(receipt, "", condition="absent")
    assert failure.exception.items == []


def without_receipts_a_transaction_is_repeated_if_it_only_reads(Client, key):
    reads = [{"key": "a"}, {"key": "b", "if": "present"}]
    with stub(None, (502, "<html>"), (503, '{"error":"unknown","outcome":"unknown"}'), NO_ITEMS) as server:
        assert Client([server.name]).with_options(receipts=False).transaction(*reads) == []
    for action in [{"value": ""}, {"value": b""}, {"delete": True}, {"by": 0}]:
        with stub(None, NO_ITEMS) as server, raises(UnknownOutcome):
            Client([server.name]).with_options(receipts=False).transaction(*reads, {"key": key, **action})


def a_popular_key_does_not_hold_up_other_calls(Client, key):
    writes = [
        lambda kv, number: kv.transaction({"key": f"order/{number}", "value": ""}, {"key": "held", "by": -1}),
        lambda kv, _: kv.put("held", "", condition="absent"),
        lambda kv, _: kv.delete("held", condition="present"),
        lambda kv, _: kv.expire("held", "1h"),
    ]
    for write, limit in zip(writes, [TRANSACTIONS_PER_KEY, *[REQUESTS_PER_KEY] * 3]):
        with stub() as server, ThreadPoolExecutor(RUSH) as pool:
            server.usual_answer = NO_ITEMS
            kv = Client([server.name], timeout=FOR_EVER)
            try:
                rush = start_all(pool, [partial(write, kv, number) for number in range(RUSH)])
                for _ in range(limit):
                    server.held.get()
                impatient = kv.with_options(timeout=20, retry_for=0)
                impatient.get(key)
                impatient.transaction({"key": key, "by": 1})
                with raises(Unavailable):
                    write(impatient.with_options(timeout=0.05), RUSH)
                assert server.held.empty()
            finally:
                server.release.set()
            for call in rush:
                call.result()


def a_transaction_that_waits_for_one_key_does_not_hold_up_its_others(Client, key):
    with stub() as server, ThreadPoolExecutor(RUSH) as pool:
        server.usual_answer = NO_ITEMS
        kv = Client([server.name], timeout=FOR_EVER)
        account, popular = {"key": "account", "by": 1}, {"key": "held", "by": -1}
        try:
            rush = start_all(pool, [partial(kv.transaction, popular)] * (RUSH // 2))
            for _ in range(TRANSACTIONS_PER_KEY):
                server.held.get()
            rush += start_all(pool, [partial(kv.transaction, account, popular)] * (RUSH // 2))
            impatient = kv.with_options(timeout=20, retry_for=0)
            # This gives the transactions time to reach their queues.
            with raises(Unavailable):
                impatient.with_options(timeout=0.05).transaction(popular)
            impatient.transaction(account)
        finally:
            server.release.set()
        for call in rush:
            call.result()


def transactions_with_keys_in_any_order_do_not_deadlock(Client, key):
    with stub() as server, ThreadPoolExecutor(RUSH) as pool:
        server.usual_answer = NO_ITEMS
        kv = Client([server.name])
        items = [{"key": "held/a", "by": 1}, {"key": "held/b", "by": 1}]
        rush = start_all(pool, [partial(kv.transaction, *items[::step]) for step in [1, -1] * (RUSH // 2)])
        server.release.set()
        assert [call.result() for call in rush] == [[]] * RUSH


def refused_writes_end_as_unavailable_within_a_budget(Client, key):
    with stub() as server, ThreadPoolExecutor(RUSH) as pool:
        server.usual_answer = OVERLOADED
        kv = Client([server.name], timeout=60, retry_for=0)
        for write in [lambda: kv.incr(key), lambda: kv.batch({key: ""}), lambda: kv.transaction({"key": key, "by": 1})]:
            with raises(Unavailable) as failure:
                write()
            assert failure.exception.code == "overloaded"
        assert len(server.calls) == 3 and len(set(server.clients)) == 1

        # Without Retry-After and without a budget, each call would be retried about five times.
        server.usual_answer, server.requests = OVERLOADED[:-1], []
        began = time.monotonic()
        for call in start_all(pool, [partial(kv.with_options(retry_for=0.5).delete, key)] * RUSH):
            assert isinstance(call.exception(), Unavailable)
        budget = RETRY_BURST + RETRIES_PER_SECOND * (time.monotonic() - began)
        # Python's threads may miscount a few tokens.
        assert server.requests.count("/delete") - RUSH <= 1.1 * budget, len(server.requests)


def a_node_that_has_not_refused_is_tried_at_once(Client, key):
    refusal = (*OVERLOADED[:-1], ("Retry-After", FOR_EVER))
    with stub(refusal) as first, stub() as second:
        second.answers = first.answers
        Client([first.name, second.name]).delete(key)
        assert first.calls == second.calls == ["/delete"]
    with stub(refusal) as first, stub(refusal) as second, raises(Unavailable):
        Client([first.name, second.name]).delete(key)
    assert first.calls == second.calls == ["/delete"]


def one_timeout_does_not_drop_a_node_that_answers_other_calls(Client, key):
    def keeps_its_connection(timeout):
        with stub() as server, ThreadPoolExecutor(1) as pool:
            kv = Client([server.name])
            held = pool.submit(kv.with_options(timeout=timeout).delete, "held")
            server.held.get()
            kv.delete(key)
            assert isinstance(held.exception(), UnknownOutcome)
            kv.delete(key)
            return server.clients[-1] == server.clients[-2]

    # On a busy machine, a short timeout may be over before the other call is answered.
    assert any(keeps_its_connection(timeout) for timeout in [0.3, 3, 20])


def the_connections_to_a_removed_node_end_with_their_calls(Client, key):
    with stub((200, '{"next":"a"}\n')) as old, stub() as new, ThreadPoolExecutor(POOLED_CONNECTIONS) as pool:
        kv = Client([old.name], timeout=FOR_EVER)
        # A watch stays with its node, but must not keep the other connections to it.
        lines = kv.watch(key)
        next(lines)
        calls = start_all(pool, [partial(kv.delete, "held")] * POOLED_CONNECTIONS)
        for _ in calls:
            old.held.get()
        kv.set_nodes([new.name])
        old.release.set()
        for call in calls:
            call.result()
            old.ended.get(timeout=CLOSING_SECONDS)


def the_idle_connections_to_all_nodes_have_a_bound(Client, key):
    with stub() as first, stub() as second, stub() as third, ThreadPoolExecutor(CONCURRENT_REQUESTS) as pool:
        servers = [first, second, third]
        kv = Client([server.name for server in servers], timeout=FOR_EVER, retry_for=0)
        # The refusals of each round send the next round to another node.
        for _ in servers:
            release = threading.Event()
            for server in servers:
                server.usual_answer, server.release = RATE_LIMITED, release
                server.held, server.ended = first.held, first.ended
            calls = start_all(pool, [partial(kv.delete, "held")] * CONCURRENT_REQUESTS)
            for _ in calls:
                first.held.get()
            release.set()
            assert all(isinstance(call.exception(), Unavailable) for call in calls)
        opened = sum(len(set(server.clients)) for server in servers)
        # The connection of a probe counts only from the next call on.
        for _ in range(opened - IDLE_CONNECTIONS_MAX - len(servers)):
            first.ended.get(timeout=CLOSING_SECONDS)


def calls_with_other_options_share_the_connections(Client, key):
    with stub() as server:
        server.usual_answer = NO_ITEMS
        kv = Client([server.name], timeout=FOR_EVER, retry_for=FOR_EVER)
        for client, level in [(kv.with_options(consistency="one").with_options(timeout=60), "one"), (kv, "quorum")]:
            for call in [client.get, client.delete]:
                call(key)
                assert f"consistency={level}" in server.last_target
        assert len(set(server.clients)) == 1
        impatient = kv.with_options(timeout=0.1, retry_for=0)
        with raises(UnknownOutcome):
            impatient.delete("held")
        with raises(Unavailable):
            impatient.get("held")


def a_running_client_takes_new_nodes(Client, key):
    with stub() as old, stub() as new, down() as address, ThreadPoolExecutor(2) as pool:
        old.usual_answer = (503, '{"error":"not_member","outcome":"not_applied"}')
        new.usual_answer = (200, '{"next":"a"}\n')
        kv = Client([old.name], retry_for=FOR_EVER)
        calls = start_all(pool, [partial(kv.delete, key), partial(next, kv.watch(key))])
        old.was_asked.wait()
        kv.with_options(timeout=60).set_nodes([new.name])
        assert [call.result() for call in calls] == [None, {"next": "a"}]
        kv.close()

        kv.delete(key)
        for wrong in [[], [old.name, "localhost:99999"]]:
            with raises(ValueError):
                kv.set_nodes(wrong)
        kv.set_nodes([address, new.name])
        kv.delete(key)
        assert new.clients[-1] == new.clients[-2] and new.requests.count("/delete") == 3


def an_idle_connection_is_not_used_after_50_seconds(Client, key):
    if Client is NodeClient:
        return  # Its sockets have real timers, which only_node.mjs checks.
    with stub() as server:
        kv = Client([server.name])
        kv.delete(key)
        Client.skip(51)
        kv.delete(key)
        assert len(set(server.clients)) == 2


def the_self_signed_certificate_of_the_manual_is_accepted(Client, key):
    if not shutil.which("openssl"):
        print("skipped: openssl is not installed", file=sys.stderr)
        return
    recipe = re.search(r"^openssl req .*?node\.pem", (DOCS / "tls.md").read_text(), re.DOTALL | re.MULTILINE)[0]

    def delete_with_certificate_of(command):
        with tempfile.TemporaryDirectory() as folder:
            subprocess.run(command, shell=True, cwd=folder, check=True, capture_output=True)
            tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
            tls.load_cert_chain(f"{folder}/node.pem", f"{folder}/node.key")
            with stub(tls=tls) as server:
                Client([f"https://{server.name}"], ca=f"{folder}/node.pem").delete(key)

    delete_with_certificate_of(recipe)
    if Client is RustClient:
        with TestCase().assertRaisesRegex(Unavailable, "basicConstraints=CA:FALSE"):
            delete_with_certificate_of(recipe.replace("CA:FALSE", "CA:TRUE"))


def only_refused_writes_are_repeated(Client, key):
    with stub(RATE_LIMITED, (503, '{"error":"stopping","outcome":"not_applied"}')) as server:
        Client([server.name]).delete(key)
        assert len(server.requests) == 3
    for kind, answer in [
        (UnknownOutcome, (503, '{"error":"uncertain","outcome":"unknown"}')),
        (UnknownOutcome, (503, '{"error":"unavailable","outcome":"not_applied","failed_items":[1]}')),
        (UnknownOutcome, None),
        (UnknownOutcome, (502, "<html>")),
        (UnknownOutcome, (503, "<html>", ("Server", "a proxy"))),
        (UnknownOutcome, (503, '{"error":"uncertain","outcome":"unknown"}', FROM_NODE)),
        (UnknownOutcome, (500, "failed", FROM_NODE)),
        (Error, (507, '{"error":"disk_full","outcome":"not_applied"}')),
    ]:
        with stub(answer) as server, raises(kind) as failure:
            Client([server.name]).delete(key)
        assert type(failure.exception) is kind and len(server.requests) == 1
    with stub((502, "<html>"), (404, '{"error":"not_found"}')) as server:
        assert Client([server.name]).get(key) is None


def a_write_is_not_sent_again_when_a_reused_connection_breaks(Client, key):
    for write in [lambda kv, **options: kv.put(key, "", **options), lambda kv, **options: kv.delete(key, **options)]:
        with stub(NO_ITEMS, None, NO_ITEMS) as server:
            kv = Client([server.name]).with_options(receipts=False)
            write(kv)
            with raises(UnknownOutcome):
                write(kv, condition="absent", idempotency_key="once")
            assert len(server.requests) == 2


def a_write_that_a_node_refuses_in_plain_text_is_repeated(Client, key):
    with stub((503, "overloaded; nothing was done, try again", FROM_NODE)) as server:
        Client([server.name]).delete(key)
        assert len(server.requests) == 2


def a_write_that_times_out_is_reset(Client, key):
    for scheme, certificates, ca in [("http", None, None), ("https", CERTIFICATES, CA_FILE)]:
        with silent(certificates) as server:
            with raises(UnknownOutcome):
                Client([f"{scheme}://{server.name}"], ca=ca, timeout=0.3).put(key, "")
            assert server.endings.get() == "reset"


def no_part_of_a_url_is_ignored(Client, key):
    node = NODES[0]
    assert Client([f"http://{node}/"], TOKEN).get(key) is None
    for address, cause in [
        (f"http://{node}/staging/", "path"),
        (f"{node}/staging", "path"),
        (f"http://{node}?w=3", "query"),
        (f"http://{node}#a", "fragment"),
        (f"htps://{node}", "scheme"),
        (f"http://me:secret@{node}", "password"),
        (f"{node},{node}", "port"),
        ("localhost:99999", "port"),
        ("", "host"),
    ]:
        with raises(ValueError) as failure:
            Client([address])
        assert cause in str(failure.exception) and "secret" not in str(failure.exception), address


def tokens_are_stripped_and_never_shown(Client, key):
    assert Client(NODES, f"{TOKEN}\r\n").get(key) is None
    for token, code in [(None, "no_token"), ("another-token-of-this-length", "wrong_token")]:
        with raises(Error) as failure:
            Client(NODES, token, retry_for=FOR_EVER).get(key)
        assert failure.exception.code == code
    with raises(ValueError) as failure:
        Client(NODES, "secret\nsecret")
    assert "secret" not in str(failure.exception)


def only_trusted_certificates_are_accepted(Client, key):
    urls = [f"https://{node}" for node in NODES]
    # The certificates are for localhost.
    misnamed = [url.replace("localhost", "127.0.0.1") for url in urls]
    kv = Client(misnamed + urls[:1], TOKEN, ca=CA_FILE)
    assert settled(kv.put, key, "a") == kv.get(key).version
    for nodes, ca in [(urls, None), (misnamed, CA_FILE)]:
        untrusting = Client(nodes, TOKEN, ca=ca, retry_for=FOR_EVER)
        with raises(Unavailable) as failure:
            untrusting.put(key, "b")
        assert "certificate" in str(failure.exception)
        with raises(Unavailable):
            next(untrusting.watch(key))


def a_node_that_is_down_does_not_hide_an_untrusted_certificate(Client, key):
    with down() as address:
        for call in [lambda kv: kv.put(key, ""), lambda kv: next(kv.watch(key))]:
            with raises(Unavailable) as failure:
                call(Client([f"https://{NODES[0]}", f"https://{address}"], retry_for=FOR_EVER))
            assert "certificate" in str(failure.exception)


def a_reboot_fails_only_one_write(Client, key):
    with running(Relay(NODES[0])) as relay, ThreadPoolExecutor(POOLED_CONNECTIONS) as pool:
        kv = Client([relay.name], TOKEN, timeout=60)
        relay.barrier = threading.Barrier(POOLED_CONNECTIONS)
        list(pool.map(lambda _: kv.mget([key]), range(POOLED_CONNECTIONS)))
        relay.barrier = None
        relay.boots += 1
        with raises(UnknownOutcome):
            kv.put(key, "")
        kv.put(key, "")
        kv.put(key, "")
        assert len(relay.connections) == POOLED_CONNECTIONS + 1


def a_client_moves_between_the_nodes_that_are_ready(Client, key):
    with stub() as first, stub() as second, stub() as third:
        third.usual_answer = (503, '{"error":"stopping","outcome":"not_applied"}')
        kv = Client([first.name, second.name, third.name])
        for _ in range(100):
            kv.delete(key)
            Client.skip(10)
        deletions = [server.requests.count("/delete") for server in (first, second, third)]
        assert min(deletions[:2]) >= 5 and deletions[2] <= 1, deletions


def a_silent_node_stays_last_until_it_is_ready(Client, key):
    with stub() as mute, stub() as busy:
        # Both are ready, so that the write reaches the mute node, at once or after a refusal.
        mute.answers, busy.answers = [None], [RATE_LIMITED] * RUSH
        kv = Client([mute.name, busy.name], retry_for=FOR_EVER)
        with raises(UnknownOutcome):
            kv.delete(key)
        mute.usual_answer = None
        for _ in range(10):
            Client.skip(11)
            busy.answers = [RATE_LIMITED]
            kv.delete(key)
        assert mute.requests.count("/delete") == 1
        mute.usual_answer, busy.usual_answer = (200, ""), RATE_LIMITED
        Client.skip(3)
        kv.delete(key)
        assert mute.requests[-2:] == ["/ready", "/delete"]


def names(servers):
    return [server.name for server in servers]


def frozen_one(servers):
    (frozen,) = [server for server in servers if server.is_frozen]
    return frozen


def a_read_at_a_frozen_node_is_answered_by_another(Client, key):
    for read in [
        lambda kv: kv.get("freeze"),
        lambda kv: kv.mget(["freeze"]),
        lambda kv: list(kv.scan("freeze")),
        lambda kv: kv.transaction({"key": "freeze"}),
        lambda kv: next(kv.watch("freeze")),
    ]:
        with stubs(3, ANY_ANSWER) as servers:
            kv = Client(names(servers), timeout=FOR_EVER, retry_for=0)
            kv.delete(key)
            read(kv)
            assert frozen_one(servers)
            kv.close()


def a_read_whose_node_freezes_within_the_response_is_answered_by_another(Client, key):
    first_to_answer = threading.Lock()

    def freeze(server):
        if first_to_answer.acquire(blocking=False):
            server.release.wait()

    with stubs(2, ANY_ANSWER) as servers:
        for server in servers:
            server.before_body = freeze
        assert list(Client(names(servers), timeout=FOR_EVER, retry_for=0).scan(key)) == []


def a_failure_does_not_win_a_hedge(Client, key):
    def answer(server, refusal, target):
        if server.is_frozen or target.startswith("/ready"):
            return ANY_ANSWER
        has_refused.set()
        return refusal

    calls = [lambda kv: kv.get("freeze"), lambda kv: kv.put("freeze", "", condition="absent")]
    for refusal, call in product([(404, "<html>"), OVERLOADED], calls):
        has_refused = threading.Event()
        with ThreadPoolExecutor(1) as pool, stubs(2, None) as servers:
            for server in servers:
                server.usual_answer = partial(answer, server, refusal)
            slow = pool.submit(call, Client(names(servers), timeout=FOR_EVER, retry_for=0))
            has_refused.wait()
            assert not wait([slow], timeout=OVERDUE_SECONDS).done, slow.exception()
            servers[0].release.set()
            assert slow.result()


def a_node_that_has_lost_a_read_gets_no_write(Client, key):
    with stubs(3, ANY_ANSWER) as servers:
        kv = Client(names(servers), timeout=FOR_EVER, retry_for=0)
        kv.delete(key)
        kv.get("freeze")
        frozen = frozen_one(servers)
        frozen.requests.clear()
        for _ in range(10):
            kv.delete(key)
        assert "/delete" not in frozen.requests


def a_late_answer_reaches_no_other_call(Client, key):
    def echo(target):
        return 200, target, ("X-KV-Version", "1")

    with stubs(2, echo) as servers:
        kv = Client(names(servers), timeout=FOR_EVER)
        kv.get("freeze")
        frozen = frozen_one(servers)
        kv.set_nodes([frozen.name])
        threading.Timer(OVERDUE_SECONDS, frozen.release.set).start()
        for name in ["first", "second"]:
            assert name.encode() in kv.get(name).value


def writes_that_are_stuck_at_a_frozen_node_hold_up_no_others(Client, key):
    for write, limit in [
        (lambda kv: kv.put("k", "", condition="absent"), REQUESTS_PER_KEY),
        (lambda kv: kv.transaction({"key": "k", "by": 1}), TRANSACTIONS_PER_KEY),
        (lambda kv: kv.put("k", ""), CONCURRENT_REQUESTS),
    ]:
        with ThreadPoolExecutor(limit) as pool, stubs(3, ANY_ANSWER) as servers:
            kv = Client(names(servers), timeout=FOR_EVER, retry_for=0).with_options(receipts=False)
            kv.delete(key)
            (frozen,) = [server for server in servers if server.calls]
            frozen.is_frozen = True
            stuck = start_all(pool, [partial(write, kv)] * limit)
            # On a busy machine, the first may be overdue before the last is sent.
            while sum(len(server.calls) for server in servers) <= limit:
                time.sleep(0.01)
            time.sleep(SURELY_OVERDUE_SECONDS)
            sent_before = frozen.calls
            for _ in range(5):
                write(kv)
            assert frozen.calls == sent_before
            frozen.release.set()
            for call in stuck:
                call.result()
            assert sum(len(server.calls) for server in servers) == 1 + limit + 5


def a_node_stays_overdue_after_its_write_has_timed_out(Client, key):
    with stubs(2, ANY_ANSWER) as servers:
        kv = Client(names(servers), timeout=FOR_EVER, retry_for=0)
        # On a busy machine, the time may be over before the write is sent.
        while not any(server.is_frozen for server in servers):
            with suppress(Unavailable, UnknownOutcome):
                kv.with_options(timeout=2 * OVERDUE_SECONDS).delete("freeze")
        for _ in range(10):
            kv.put(key, "")
        assert "/put" not in frozen_one(servers).requests


def a_write_that_waits_for_a_frozen_member_drives_no_other_to_that_member(Client, key):
    with ThreadPoolExecutor(1) as pool, stubs(3, ANY_ANSWER) as servers:
        kv = Client(names(servers), timeout=FOR_EVER, retry_for=FOR_EVER)
        # The refusals make the client use each node once.
        for server in servers:
            server.answers = [RATE_LIMITED]
        while any(server.answers for server in servers):
            kv.delete(key)
        waiting = pool.submit(kv.put, "held", "")
        servers[0].held.get()
        (healthy,) = [server for server in servers if "/put" in server.calls]
        for server in servers:
            server.is_frozen = server is not healthy
            server.requests.clear()
        time.sleep(SURELY_OVERDUE_SECONDS)
        kv.delete(key)
        assert healthy.calls == ["/delete"]
        healthy.release.set()
        waiting.result()


def a_client_that_starts_during_a_freeze_loses_no_call(Client, key):
    def first_calls(number):
        kv = Client(names(servers), timeout=FOR_EVER, retry_for=0)
        if number % 2:
            kv.get(key)
        kv.put(key, "")

    with ThreadPoolExecutor(POOLED_CONNECTIONS) as pool, stubs(3, ANY_ANSWER) as servers:
        servers[0].is_frozen = servers[1].is_frozen = True
        list(pool.map(first_calls, range(POOLED_CONNECTIONS)))
        assert [server.requests.count("/put") for server in servers] == [0, 0, POOLED_CONNECTIONS]


def a_client_of_one_node_sends_no_probe_and_no_hedge(Client, key):
    with ThreadPoolExecutor(1) as pool, stubs(1, ANY_ANSWER) as (server,):
        kv = Client([server.name], timeout=FOR_EVER)
        kv.delete(key)
        read = pool.submit(kv.get, "held")
        server.held.get()
        time.sleep(SURELY_OVERDUE_SECONDS)
        kv.delete(key)
        server.release.set()
        read.result()
        assert server.requests == ["/delete", "/get", "/delete"]


def hedges_have_a_budget(Client, key):
    """All nodes are slow, as in an overload. Without a budget, each read would go to all three."""
    rounds, reads = 3, 50
    with ThreadPoolExecutor(reads) as pool, stubs(3, ANY_ANSWER) as servers:
        began = time.monotonic()
        kv = Client(names(servers), timeout=FOR_EVER, retry_for=0)
        for number in range(rounds):
            release = threading.Event()
            for server in servers:
                server.release = release
            try:
                unsent = {f"held-{number}-{read}" for read in range(reads)}
                calls = start_all(pool, [partial(lambda prefix: list(kv.scan(prefix)), prefix) for prefix in unsent])
                while unsent:
                    unsent.discard(re.search(r"held-\d+-\d+", servers[0].held.get())[0])
                time.sleep(SURELY_OVERDUE_SECONDS)
            finally:
                release.set()
            assert [call.result() for call in calls] == [[]] * reads
        hedges = sum(len(server.calls) for server in servers) - rounds * reads
        earned = rounds * reads / CALLS_PER_HEDGE + HEDGES_PER_SECOND * (time.monotonic() - began)
        # Python's threads may miscount a few tokens.
        assert 0 < hedges <= 1.1 * HEDGE_BURST + earned, hedges


def a_write_without_a_receipt_is_not_repeated_after_the_error_of_a_gateway(Client, key):
    errors = [
        (504, '{"error":"Gateway Timeout"}'),
        (504, '{"error":{"code":504,"message":"upstream timed out"}}'),
        (503, '{"error":"overloaded","message":"no healthy upstream"}'),
        # A gateway may pass on the node's name.
        (503, '{"error":"Service Unavailable"}', FROM_NODE),
        (502, '{"error":"Bad Gateway"}', FROM_NODE),
        (500, '{"error":"Internal Server Error"}'),
    ]
    for error in errors:
        for write in [lambda kv: kv.incr(key), lambda kv: kv.transaction({"key": key, "by": 1})]:
            with stub(error) as server, raises(UnknownOutcome):
                write(Client([server.name]).with_options(receipts=False))
            assert len(server.requests) == 1, error
    with stub(*errors[:-1], (404, '{"error":"not_found"}')) as server:
        assert Client([server.name]).get(key) is None


def an_interim_response_is_not_the_answer(Client, key):
    def send_hints(output):
        output.write(b"HTTP/1.1 103 Early Hints\r\nLink: </a>; rel=preload\r\n\r\nHTTP/1.1 102 Processing\r\n\r\n")
        # A client that takes these for the answer has then sent its next request.
        time.sleep(0.02)

    with stub() as server:
        server.before_answer = send_hints
        server.usual_answer = lambda target: (200, target, ("X-KV-Version", "1"))
        kv = Client([server.name], retry_for=0)
        for name in ["first", "second", "third"]:
            assert name.encode() in kv.get(name).value
            assert kv.put(name, "") == "1"
        assert len(server.requests) == 6 and len(set(server.clients)) == 1
        server.usual_answer = ANY_ANSWER
        assert next(kv.watch(key))["next"] == "a"
        kv.close()


def one_timeout_ends_no_other_connection(Client, key):
    with ThreadPoolExecutor(2) as pool, stubs(1, ANY_ANSWER) as (server,):
        kv = Client([server.name], timeout=FOR_EVER, retry_for=0)
        calls = start_all(pool, [partial(kv.delete, "held")] * 2)
        for _ in calls:
            server.held.get()
        server.release.set()
        for call in calls:
            call.result()
        opened = set(server.clients)
        server.release = threading.Event()
        with raises(UnknownOutcome):
            kv.with_options(timeout=SURELY_OVERDUE_SECONDS).delete("held")
        kv.delete(key)
        assert set(server.clients) == opened


def new_watches_move_between_the_nodes(Client, key):
    with stub() as first, stub() as second:
        first.usual_answer = second.usual_answer = (200, '{"next":"a"}\n')
        kv = Client([first.name, second.name])
        for _ in range(40):
            next(kv.watch(key))
            Client.skip(10)
        kv.close()
        assert "/watch" in first.requests and "/watch" in second.requests


def closing_ends_a_retry(Client, key):
    with stub() as server, ThreadPoolExecutor(1) as pool:
        server.usual_answer = RATE_LIMITED
        kv = Client([server.name], retry_for=FOR_EVER)
        deletion = pool.submit(kv.delete, key)
        server.was_asked.wait()
        kv.close()
        assert isinstance(deletion.exception(), Unavailable)
        server.answers, server.usual_answer = [RATE_LIMITED], (200, "")
        kv.delete(key)


def closing_ends_a_watch(Client, key):
    kv = Client(NODES, TOKEN)
    unstarted = kv.watch(key)
    lines = kv.watch(key)
    assert any(line.get("state") == "end" for line in lines)
    with ThreadPoolExecutor(1) as pool:
        rest = pool.submit(list, lines)
        kv.close()
        rest.result()
    assert list(unstarted) == [] and kv.get(key) is None


def a_watch_resumes_at_its_token(Client, key):
    answers = [(200, '{"next":"a"}\n{"key":"cut'), (200, '{"next":"b"}\n')]
    with stub(*answers) as server:
        lines = Client([server.name]).watch(key)
        assert [next(lines), next(lines)] == [{"next": "a"}, {"next": "b"}]
        assert "after=a" in server.last_target and "heartbeat=1s" in server.last_target


def all_attempts_of_a_write_have_one_key_and_one_time_limit(Client, key):
    failures = [None, (504, "<html>"), (503, '{"error":"unknown","outcome":"unknown"}'), RATE_LIMITED]
    with stub() as server:
        kv = Client([server.name])
        for write, answer in [*REPEATED_WRITES, (partial(delete_with_own_key, own_key="mine"), NO_ITEMS)]:
            server.answers, before = [*failures, answer], set(server.keys)
            write(kv, key)
            ((random_key, until),) = set(server.keys) - before
            assert until and random_key not in dict(before) and not server.answers
        assert server.keys[-1][0] == "mine"


def delete_with_own_key(kv, key, own_key):
    kv.delete(key, idempotency_key=own_key)


def a_plain_write_has_no_key_and_neither_has_any_without_receipts(Client, key):
    with stub() as server:
        server.usual_answer = None
        kv = Client([server.name], retry_for=FOR_EVER)
        without_receipts = kv.with_options(receipts=False)
        for write in [
            partial(kv.put, key, ""),
            partial(kv.delete, key),
            partial(kv.batch, {key: ""}),
            *[partial(write, without_receipts, key) for write, _ in REPEATED_WRITES],
            partial(delete_with_own_key, without_receipts, key, "mine"),
        ]:
            with raises(UnknownOutcome):
                write()
        assert server.keys == [(None, None)] * 8 + [("mine", None)] and "/ready" not in server.requests


def the_time_limit_follows_the_clock_of_the_nodes(Client, key):
    def dated(answer, seconds):
        return (*answer, ("Date", formatdate(seconds, usegmt=True)))

    def assert_limits(*expected):
        for (_, until), seconds in zip(server.keys, expected, strict=True):
            assert 0 <= int(until) / 1000 - seconds < TIME_LIMIT_SECONDS, (until, seconds)
        server.keys.clear()

    past, future = 10**9, 4 * 10**9
    with stub() as server:
        server.usual_answer = dated(NO_ITEMS, past)
        kv = Client([server.name], timeout=1000, retry_for=3000)
        kv.delete(key, condition="any")
        delete_with_own_key(kv, key, "mine")
        assert_limits(past + 4000, past + 24 * 3600 - 60)
        # The client's machine was suspended. While no attempt is in doubt, the write gets a new limit.
        server.answers = [dated(TOO_LATE, future)]
        kv.delete(key, condition="any")
        assert_limits(past + 4000, future + 4000)
        # The receipt of the first attempt may have expired, so a later limit could apply the write twice.
        server.answers = [dated((504, "<html>"), future), dated(TOO_LATE, future)]
        kv.delete(key, condition="any")
        assert_limits(*[past + 4000] * 3)


def only_an_answer_from_the_receipt_settles_an_attempt_in_doubt(Client, key):
    for kind, status, code in [
        (ConditionFailed, 412, "unmatched"),
        (ConditionFailed, 412, "out_of_bounds"),
        (Error, 409, "not_an_integer"),
        (Error, 409, "overflow"),
        (UnknownOutcome, 507, "disk_full"),
        (UnknownOutcome, 401, "wrong_token"),
        (UnknownOutcome, 400, "no_receipts"),
        (UnknownOutcome, 400, "unknown_header"),
    ]:
        with stub(None, (status, f'{{"error":"{code}","outcome":"not_applied"}}')) as server, raises(kind) as failure:
            Client([server.name]).incr(key)
        assert (type(failure.exception), failure.exception.code, len(server.calls)) == (kind, code, 2)
    with stub(None, (404, '{"error":"not_found"}')) as server:
        assert Client([server.name]).expire(key, "1h") is None
    for refusal in [RATE_LIMITED, TOO_LATE]:
        for kind, first in [(UnknownOutcome, None), (Unavailable, refusal)]:
            with stub(first, *[refusal] * RUSH) as server, raises(kind):
                Client([server.name], retry_for=0.1).incr(key)


def a_write_is_not_repeated_where_the_nodes_keep_no_receipts(Client, key):
    for refusal in NO_RECEIPTS:
        for write, answer in REPEATED_WRITES:
            with stub(refusal, answer, refusal, None) as server:
                kv = Client([server.name], retry_for=FOR_EVER)
                write(kv, key)
                with raises(UnknownOutcome):
                    write(kv, key)
                assert len(server.keys) == 4 and server.keys[1::2] == [(None, None)] * 2
        with stub(refusal, None) as server, raises(UnknownOutcome):
            delete_with_own_key(Client([server.name], retry_for=FOR_EVER), key, "mine")
        assert server.keys[1:] == [("mine", None)]


def a_write_at_a_frozen_node_is_answered_by_another(Client, key):
    for write, answer in REPEATED_WRITES:
        with stubs(3, answer) as servers:
            write(Client(names(servers), timeout=FOR_EVER, retry_for=0), "freeze")
            keys = [sent for server in servers for sent in server.keys]
            assert frozen_one(servers).keys and len(keys) > 1 and len(set(keys)) == 1 and all(keys[0])
    # The attempt at the frozen node is awaited until its timeout, and may still be applied.
    with stubs(3, NO_RECEIPTS[0]) as servers, raises(UnknownOutcome):
        for server in servers:
            server.usual_answer = lambda target: NO_ITEMS if target.startswith("/ready") else NO_RECEIPTS[0]
        Client(names(servers), timeout=5, retry_for=0).incr("freeze")
    assert all(until for server in servers for _, until in server.keys)


def a_write_stays_at_a_node_that_is_only_slow(Client, key):
    def is_sent_once():
        with ThreadPoolExecutor(1) as pool, stubs(2, ANY_ANSWER) as servers:
            write = pool.submit(Client(names(servers), timeout=FOR_EVER).put, "held", "", condition="absent")
            servers[0].held.get()
            time.sleep(SURELY_OVERDUE_SECONDS)
            servers[0].release.set()
            write.result()
            return sum(len(server.calls) for server in servers) == 1

    # On a busy machine, the answer to a probe may be late.
    assert any(is_sent_once() for _ in range(10))


def a_value_that_a_receipt_lacks_is_not_taken_for_absent(Client, key):
    with stub((200, '{"items":[{"key":"a","version":"1","bytes":2000000}]}')) as server, raises(UnknownOutcome):
        Client([server.name]).transaction({"key": "a"}, {"key": key, "by": 1})


def a_write_whose_answer_is_lost_takes_effect_once(Client, key):
    with running(Relay(NODES[0])) as relay:

        def losing_answers():
            relay.answers_to_lose = 2
            return Client([relay.name], TOKEN)

        assert losing_answers().incr(key, 5) == 5 and relay.answers_to_lose == 0
        assert losing_answers().transaction({"key": key, "by": 2})[0]["value"] == "7"
        with raises(ConditionFailed):
            losing_answers().incr(key, maximum=7)
        kv = Client(NODES, TOKEN)
        assert losing_answers().put(key, "8", condition=unchanged(kv.get(key))) == kv.get(key).version
        assert losing_answers().expire(key, "1h") == kv.get(key).version
        losing_answers().delete(key, condition="present")


def a_callers_own_key_outlasts_its_client(Client, key):
    for _ in range(2):
        kv = Client(NODES, TOKEN)
        assert kv.incr(key, idempotency_key="first") == 1
        assert kv.transaction({"key": key, "by": 1}, idempotency_key="second")[0]["value"] == "2"
    with raises(Error) as failure:
        kv.incr(key, 2, idempotency_key="first")
    assert failure.exception.code == "idempotency_key_reused" and kv.get(key).value == b"2"


def holders_take_turns_and_have_growing_tokens(Client, key):
    kv, tokens = Client(NODES, TOKEN), []

    def hold(_):
        with kv.lock(key, FOR_EVER) as lease:
            tokens.append(lease.token)
            assert kv.get(key).version == lease.token
            assert kv.incr(f"{key}/holders") == 1
            kv.transaction(lease.guard, {"key": f"{key}/holders", "by": -1})

    with ThreadPoolExecutor(4) as pool:
        list(pool.map(hold, range(12)))
    assert tokens == sorted(set(tokens)) and kv.get(key) is None


def a_leader_has_its_name_or_that_of_its_process(Client, key):
    kv = Client(NODES, TOKEN)
    for name, published in [("a b", "a b"), (None, f"{socket.gethostname()}:{Client.pid()}")]:
        assert kv.leader(key) is None
        with kv.lock(key, FOR_EVER, name=name) as lease:
            assert kv.leader(key) == published
            with raises(ConditionFailed), kv.lock(key, FOR_EVER, wait=0):
                pass
            assert lease.is_held


def a_waiter_gets_the_lock_of_a_holder_that_has_died(Client, key):
    kv = Client(NODES, TOKEN)
    settled(kv.put, key, "dead", ttl="1s")
    with kv.lock(key, FOR_EVER, name="heir"):
        assert kv.leader(key) == "heir"


def a_holder_that_locks_in_a_loop_lets_a_waiter_in(Client, key):
    def take_a_turn(kv):
        with kv.lock(key, FOR_EVER):
            pass

    kv = Client(NODES, TOKEN)
    with ThreadPoolExecutor(1) as pool:
        with kv.lock(key, FOR_EVER):
            waiter = pool.submit(take_a_turn, Client(NODES, TOKEN))
        while not waiter.done():
            take_a_turn(kv)
        waiter.result()


def a_guard_holds_for_its_whole_term_and_no_later_one(Client, key):
    kv, write = Client(NODES, TOKEN), {"key": f"{key}/result", "value": ""}
    with kv.lock(key, SHORT_TTL) as first:
        wait_until(lambda: kv.get(key).version != first.token)
        kv.transaction(first.guard, write)
    with raises(ConditionFailed):
        kv.transaction(first.guard, write)
    with kv.lock(key, FOR_EVER) as second:
        with raises(ConditionFailed):
            kv.transaction(first.guard, write)
        kv.transaction(second.guard, write)


def an_item_can_require_a_value(Client, key):
    kv, item = Client(NODES, TOKEN), {"key": key, "if_value": "é", "value": "new"}
    settled(kv.put, key, "é")
    kv.transaction(item)
    with raises(ConditionFailed) as failure:
        kv.transaction(item)
    assert [item["value"] for item in failure.exception.items] == ["new"]


def a_lease_is_lost_when_somebody_else_writes_its_key(Client, key):
    kv = Client(NODES, TOKEN)
    for is_noticed_by_a_renewal in [False, True]:
        with raises(LeaseLost), kv.lock(key, SHORT_TTL) as lease:
            kv.put(key, "other", condition="any")
            if is_noticed_by_a_renewal:
                wait_until(lambda lease=lease: not lease.is_held)
        assert kv.leader(key) == "other"
        kv.delete(key, condition="any")


def hold_without_answers(Client, key, receipts, fault):
    """Holds a lock whose first renewal and whose release are applied, but meet the relay's `fault`."""
    direct = Client(NODES, TOKEN)
    with running(Relay(NODES[0])) as relay:
        kv = Client([relay.name], TOKEN, timeout=FOR_EVER, retry_for=0).with_options(receipts=receipts)
        relay.answers_to_lose = 1
        with kv.lock(key, SHORT_TTL) as lease:
            versions = {direct.get(key).version}
            setattr(relay, fault, 1)
            # The third version is that of a write after the one without an answer.
            wait_until(lambda: versions.add(direct.get(key).version) or len(versions) == 3 or not lease.is_held)
            assert getattr(relay, fault) == 0
            direct.transaction(lease.guard)
            setattr(relay, fault, 1)
        assert getattr(relay, fault) == 0 and direct.get(key) is None
        assert (b"idempotency-key" in b"".join(relay.sent).lower()) == receipts


def a_lock_survives_a_lost_answer_to_each_of_its_writes(Client, key):
    hold_without_answers(Client, key, True, "answers_to_lose")


def a_lock_survives_silence_after_its_writes(Client, key):
    hold_without_answers(Client, key, True, "answers_to_withhold")


def a_lock_needs_no_receipts_for_lost_answers(Client, key):
    hold_without_answers(Client, key, False, "answers_to_lose")


def a_lock_needs_no_receipts_for_silence(Client, key):
    hold_without_answers(Client, key, False, "answers_to_withhold")


def a_lease_outlasts_a_token_that_fails_once(Client, key):
    hooks, direct = Hooks(CERTIFICATES, TOKEN), Client(NODES, TOKEN)
    with Client(NODES[:1], hooks=hooks).lock(key, SHORT_TTL) as lease:
        hooks.fail_once("token")
        wait_until(lambda: hooks.has_failed("token"))
        wait_until(lambda: not lease.is_held or direct.get(key).version != lease.token)


def a_map_follows_the_changes(Client, prefix):
    kv, old, new = Client(NODES, TOKEN), f"{prefix}/old", f"{prefix}/new"
    settled(kv.with_options(consistency="all").put, old, b"\xff")
    with kv.live_map(f"{prefix}/") as values:
        assert dict(values.items()) == {old: b"\xff"}
        settled(kv.batch, {old: None, new: "text"})
        wait_until(lambda: dict(values.items()) == {new: b"text"})


def state_of(key, is_whole=True):
    """Returns the answer to a watch that finds one key."""
    lines = f'{{"state":"begin","next":"0"}}\n{{"key":"{key}","value":"","version":"1"}}\n'
    return 200, lines + ('{"state":"end","next":"a"}\n' if is_whole else "")


def a_map_ages_until_a_new_state_is_whole_and_outlasts_a_refusal(Client, key):
    with stub(state_of("first"), state_of("partial", is_whole=False)) as server:
        server.usual_answer = (401, '{"error":"wrong_token"}')
        with Client([server.name]).live_map(key) as values:
            confirmed_before = time.monotonic()
            wait_until(lambda: len(server.calls) > 3)
            assert time.monotonic() - confirmed_before <= values.age
            assert dict(values.items()) == {"first": b""}
            server.answers = [state_of("second")]
            wait_until(lambda: dict(values.items()) == {"second": b""})
            wait_until(lambda: values.age < time.monotonic() - confirmed_before)


def a_map_outlasts_a_function_that_fails_once(Client, key):
    hooks = Hooks(CERTIFICATES, TOKEN)
    with stub() as server:
        server.usual_answer = state_of("first")
        with Client([server.name], hooks=hooks).live_map(key) as values:
            for name in ["token", "traceparent"]:
                hooks.fail_once(name)
                wait_until(partial(hooks.has_failed, name))
                server.usual_answer = state_of(name)
                wait_until(lambda name=name: dict(values.items()) == {name: b""})


def a_map_that_is_refused_at_first_is_an_error(Client, key):
    with raises(Error) as failure, Client(NODES).live_map(key):
        pass
    assert failure.exception.code == "no_token"


def reads_of_the_past_show_one_moment(Client, prefix):
    kv, keys = Client(NODES, TOKEN), [f"{prefix}/{number}" for number in range(3)]
    version = kv.transaction(*[{"key": key, "value": "old"} for key in keys])[0]["version"]
    snapshot = kv.scan(f"{prefix}/", page_rows=1, at="now")
    old = [next(snapshot)]
    later = f"{prefix}/later"
    kv.transaction({"key": keys[0], "value": "new"}, {"key": keys[2], "delete": True}, {"key": later, "value": ""})
    old += snapshot
    assert [(row.key, row.value) for row in old] == [(key, b"old") for key in keys]
    assert list(kv.scan(f"{prefix}/", page_rows=1, at=version)) == old
    assert kv.mget([*keys, later], at=version) == dict(zip(keys, old))
    assert [kv.get(key, at=version) for key in [*keys, later]] == [*old, None]
    assert kv.get(keys[0]).value == b"new"
    with raises(Error):
        kv.get(keys[0], at="-24h")


def a_token_can_change(Client, key):
    hooks = Hooks(CERTIFICATES, "another-token-of-this-length")
    kv = Client(NODES, hooks=hooks)
    with raises(Error) as failure:
        kv.get(key)
    assert failure.exception.code == "wrong_token"
    hooks.set("token", f"{TOKEN}\n")
    assert kv.get(key) is None
    hooks.set("token", "secret\nsecret")
    with raises((Error, ValueError)) as failure:
        kv.get(key)
    assert "printable ASCII" in str(failure.exception) and "secret" not in str(failure.exception)


def each_attempt_gets_a_token_and_headers_and_is_reported(Client, key):
    hooks = Hooks(CERTIFICATES, "old")

    def refuse_and_change(_target):
        hooks.set("token", "new")
        hooks.set("traceparent", "second")
        return RATE_LIMITED

    hooks.set("traceparent", "first")
    with stub(refuse_and_change, NO_ITEMS, None) as server:
        kv = Client([server.name], hooks=hooks)
        began = time.monotonic()
        kv.get(key)
        with raises(UnknownOutcome):
            kv.delete(key)
        took = time.monotonic() - began
    sent = [(head["Authorization"], head["traceparent"]) for head in server.heads]
    assert sent == [("Bearer old", "first"), ("Bearer new", "second"), ("Bearer new", "second")]
    nodes, paths, seconds, errors = zip(*hooks.attempts())
    assert nodes == (server.name,) * 3 and paths == ("/get", "/get", "/delete")
    assert errors == ("Unavailable", None, "UnknownOutcome")
    assert min(seconds) > 0 and sum(seconds) < took


def run(scenarios):
    numbers = count(10)
    for scenario in scenarios:
        for language, Client in CLIENTS.items():
            print(f"{language}: {scenario.__name__}", file=sys.stderr)
            scenario(Client, f"{language}{next(numbers)}")


def run_at_once(scenarios):
    """Is for scenarios that mostly wait, as for the renewal of a lease."""
    for language, Client in CLIENTS.items():
        with ThreadPoolExecutor(len(scenarios)) as pool:
            calls = [pool.submit(scenario, Client, f"{language}/{scenario.__name__}") for scenario in scenarios]
            for scenario, call in zip(scenarios, calls):
                print(f"{language}: {scenario.__name__}", file=sys.stderr)
                call.result()


def services():
    """Locks, maps, reads of the past and hooks. The nodes keep history."""
    scenarios = [
        holders_take_turns_and_have_growing_tokens,
        a_leader_has_its_name_or_that_of_its_process,
        a_holder_that_locks_in_a_loop_lets_a_waiter_in,
        an_item_can_require_a_value,
        a_map_follows_the_changes,
        a_map_that_is_refused_at_first_is_an_error,
        reads_of_the_past_show_one_moment,
        a_token_can_change,
        each_attempt_gets_a_token_and_headers_and_is_reported,
    ]
    run(scenarios)
    waiting = [
        a_waiter_gets_the_lock_of_a_holder_that_has_died,
        a_guard_holds_for_its_whole_term_and_no_later_one,
        a_lease_is_lost_when_somebody_else_writes_its_key,
        a_lock_survives_a_lost_answer_to_each_of_its_writes,
        a_lock_survives_silence_after_its_writes,
        a_lock_needs_no_receipts_for_lost_answers,
        a_lock_needs_no_receipts_for_silence,
        a_lease_outlasts_a_token_that_fails_once,
        a_map_ages_until_a_new_state_is_whole_and_outlasts_a_refusal,
        a_map_outlasts_a_function_that_fails_once,
    ]
    run_at_once(waiting)


def silence():
    """Stubs stand in for nodes that are frozen or slow."""
    scenarios = [
        a_read_at_a_frozen_node_is_answered_by_another,
        a_read_whose_node_freezes_within_the_response_is_answered_by_another,
        a_failure_does_not_win_a_hedge,
        a_node_that_has_lost_a_read_gets_no_write,
        a_late_answer_reaches_no_other_call,
        writes_that_are_stuck_at_a_frozen_node_hold_up_no_others,
        a_node_stays_overdue_after_its_write_has_timed_out,
        a_write_that_waits_for_a_frozen_member_drives_no_other_to_that_member,
        a_client_that_starts_during_a_freeze_loses_no_call,
        a_client_of_one_node_sends_no_probe_and_no_hedge,
        hedges_have_a_budget,
        one_timeout_ends_no_other_connection,
    ]
    run(scenarios)


def repeats():
    """Writes are repeated under an idempotency key."""
    scenarios = [
        all_attempts_of_a_write_have_one_key_and_one_time_limit,
        a_plain_write_has_no_key_and_neither_has_any_without_receipts,
        the_time_limit_follows_the_clock_of_the_nodes,
        only_an_answer_from_the_receipt_settles_an_attempt_in_doubt,
        a_write_is_not_repeated_where_the_nodes_keep_no_receipts,
        a_write_at_a_frozen_node_is_answered_by_another,
        a_write_stays_at_a_node_that_is_only_slow,
        a_value_that_a_receipt_lacks_is_not_taken_for_absent,
        a_write_whose_answer_is_lost_takes_effect_once,
        a_callers_own_key_outlasts_its_client,
    ]
    run(scenarios)


def gateways():
    """Stubs stand in for proxies."""
    run([a_write_without_a_receipt_is_not_repeated_after_the_error_of_a_gateway, an_interim_response_is_not_the_answer])


def calls():
    scenarios = [
        keys_and_values_are_exact,
        large_values_keep_their_keys_and_options,
        a_scan_pages_from_the_longest_start,
        a_scan_pages_within_the_longest_prefix,
        a_scan_continues_within_a_long_prefix,
        a_scan_takes_a_range_a_direction_and_a_limit,
        events_expire_together_and_the_newest_come_first,
        conditions_counters_and_expiries_work,
        a_failed_transaction_has_its_items,
        without_receipts_a_transaction_is_repeated_if_it_only_reads,
        a_popular_key_does_not_hold_up_other_calls,
        a_transaction_that_waits_for_one_key_does_not_hold_up_its_others,
        transactions_with_keys_in_any_order_do_not_deadlock,
        refused_writes_end_as_unavailable_within_a_budget,
        a_node_that_has_not_refused_is_tried_at_once,
        one_timeout_does_not_drop_a_node_that_answers_other_calls,
        the_connections_to_a_removed_node_end_with_their_calls,
        the_idle_connections_to_all_nodes_have_a_bound,
        calls_with_other_options_share_the_connections,
        a_running_client_takes_new_nodes,
        an_idle_connection_is_not_used_after_50_seconds,
        the_self_signed_certificate_of_the_manual_is_accepted,
        only_refused_writes_are_repeated,
        a_write_is_not_sent_again_when_a_reused_connection_breaks,
        a_write_that_a_node_refuses_in_plain_text_is_repeated,
        a_write_that_times_out_is_reset,
        no_part_of_a_url_is_ignored,
        tokens_are_stripped_and_never_shown,
        only_trusted_certificates_are_accepted,
        a_node_that_is_down_does_not_hide_an_untrusted_certificate,
        a_reboot_fails_only_one_write,
        a_client_moves_between_the_nodes_that_are_ready,
        a_silent_node_stays_last_until_it_is_ready,
        new_watches_move_between_the_nodes,
        closing_ends_a_retry,
        closing_ends_a_watch,
        a_watch_resumes_at_its_token,
    ]
    run(scenarios)


def count_and_read(kv, key):
    for _ in range(WRITES_PER_PHASE):
        assert kv.incr(key) == int(kv.get(key).value)


def faults():
    """Each node is restarted, frozen and killed under increments. None fails or counts twice, and watches go on."""
    urls = [f"https://{node}" for node in NODES]
    clients = {name: Client(urls, TOKEN, ca=CA_FILE, timeout=2, retry_for=120) for name, Client in CLIENTS.items()}
    watches = {language: kv.watch(f"{language}/phase") for language, kv in clients.items()}
    writers = [(kv, f"{language}/{number}") for language, kv in clients.items() for number in range(WRITERS)]
    increments = Counter()

    def write(writer):
        count_and_read(*writer)
        increments[writer[1]] += WRITES_PER_PHASE

    def write_and_watch(language, phase):
        settled(clients[language].put, phase, "")
        assert any(line.get("key") == phase for line in watches[language])

    with ThreadPoolExecutor(len(writers)) as pool:
        for fault, cure in [("stop", "start"), ("freeze", "thaw"), ("kill", "start")]:
            for node in range(len(NODES)):
                during = pool.map(write, writers)
                control(fault, node)
                list(during)
                list(pool.map(write, writers))
                list(pool.map(write_and_watch, clients, [f"{language}/phase/{fault}/{node}" for language in clients]))
                control(cure, node)
    for kv, key in writers:
        assert int(kv.get(key).value) == increments[key], key


def put_until_not_sent(kv, prefix, has_written):
    """Puts new keys, and returns the first that the client reports as not written."""
    for key in (f"{prefix}/{number}" for number in count()):
        try:
            with suppress(UnknownOutcome):
                kv.put(key, "", condition="absent", idempotency_key=key)
                has_written.set()
        except Unavailable:
            if has_written.is_set():
                return key


def kill():
    """A node is killed under conditional puts. None that its client reports as not written has been applied."""
    clients = {language: Client(NODES[:1], TOKEN, retry_for=0) for language, Client in CLIENTS.items()}
    writers = [(kv, f"{name}/{n}", threading.Event()) for name, kv in clients.items() for n in range(KILLED_WRITERS)]
    with ThreadPoolExecutor(len(writers)) as pool:
        calls = [pool.submit(put_until_not_sent, *writer) for writer in writers]
        for *_, has_written in writers:
            has_written.wait()
        control("kill", 0)
        not_written = [call.result() for call in calls]
    control("start", 0)
    applied = kvstore.Client(NODES, TOKEN, consistency="all", retry_for=120).mget(not_written)
    assert not applied, list(applied)


signal.alarm(TIME_LIMIT_SECONDS)
LANGUAGES = {"python": PythonClient, "asyncio": AsyncioClient, "node": NodeClient, "rust": RustClient, "go": GoClient}
CLIENTS = {language: LANGUAGES[language] for language in sys.argv[3:]}
{group.__name__: group for group in [calls, services, silence, repeats, gateways, faults, kill]}[sys.argv[1]]()
