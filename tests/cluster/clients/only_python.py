"""Tests what only the Python client has, on the node in NODE."""

import multiprocessing
import os
import signal
import socket
import threading
import time
import unittest
from contextlib import contextmanager
from datetime import date, datetime, timedelta
from enum import Enum, IntFlag
from ipaddress import ip_network
from pathlib import Path
from unittest import mock

from kvstore import Client, Row, Unavailable, UnknownOutcome
from kvstore._blocking_runtime import run
from kvstore._node import OVERDUE_SECONDS
from kvstore._queues import Turn
from kvstore._race import Race
from servers import Relay, down, running, silent, stub, stubs, unreachable

NODE = os.environ["NODE"]
TOKEN = os.environ["CLIENT_TOKEN"]
PATIENT_CONNECTS = mock.patch("kvstore._connection.CONNECT_SECONDS", 600)


@contextmanager
def recorded_probes():
    """Yields a list to which the timeout of each probe is added."""
    timeouts = []

    def record(request, timeout, *rest):
        if request.target == "/ready":
            timeouts.append(timeout)
        return Race(request, timeout, *rest)

    with mock.patch("kvstore._cluster.Race", record):
        yield timeouts


@contextmanager
def stopped_clock():
    """Yields a stand-in for the module time, whose clock moves only when it is told to."""
    clock = mock.Mock()
    clock.monotonic.return_value = 0
    with mock.patch.multiple(time, monotonic=clock.monotonic, sleep=clock.sleep):
        yield clock


def numeric(server):
    """Returns an address that needs no lookup, which would be in another thread."""
    return f"127.0.0.1:{server.server_address[1]}"


class PythonClient(unittest.TestCase):
    def setUp(self):
        self.kv = Client([NODE], TOKEN)
        self.addCleanup(self.kv.close)

    def test_a_list_is_no_key(self):
        kv = self.kv
        for call in [kv.get, kv.delete, kv.incr, kv.watch, lambda key: kv.put(key, ""), lambda key: kv.mget([key])]:
            with self.assertRaises(TypeError):
                call(["a", "b"])

    def test_none_and_containers_are_no_keys(self):
        for key in [None, ("a",), {"a"}, {"a": 1}, iter(["a"])]:
            with self.assertRaises(TypeError):
                self.kv.delete(key)

    def test_rows_and_objects_without_a_text_are_no_keys(self):
        for key in [Row("a", b"", "1"), object(), "a".lower]:
            with self.assertRaises(TypeError):
                self.kv.delete(key)

    def test_a_batch_may_end_at_a_datetime(self):
        self.kv.batch({"ends": ""}, ends=datetime.now().astimezone() + timedelta(hours=1))
        self.assertAlmostEqual(self.kv.get("ends").ttl, 3600, delta=300)

    def test_an_enum_of_strings_stands_for_its_value(self):
        class Name(str, Enum):
            A = "enum/a"

        self.kv.put(Name.A, "1")
        self.assertEqual(self.kv.incr(Name.A), 2)
        self.assertEqual(self.kv.get(Name.A).value, b"2")
        self.kv.delete(Name.A)
        self.assertIsNone(self.kv.get("enum/a"))

    def test_other_keys_stand_for_their_text(self):
        for key in [date(2020, 1, 2), Path("a/b"), 1.5, ip_network("10.0.0.0/8"), IntFlag("Mode", ["READ"]).READ]:
            self.kv.incr(key)
            self.assertEqual(self.kv.get(str(key)).value, b"1")

    def test_a_prefix_of_none_covers_all_keys(self):
        self.kv.put("any", "")
        self.assertIn("any", [row.key for row in self.kv.scan(None, page_rows=2)])
        self.assertTrue(any(line.get("key") == "any" for line in self.kv.watch(None)))

    def test_keys_may_be_bytes_or_numbers(self):
        key = "bytes/é".encode()
        self.kv.put(key, "1")
        self.kv.batch({key: "2"})
        self.kv.transaction({"key": key, "by": 1})
        self.kv.expire(key, "1h")
        self.assertEqual(self.kv.incr(key), 4)
        self.assertEqual(self.kv.mget([key]), {key: self.kv.get("bytes/é")})
        self.assertEqual(list(self.kv.scan(key, start=key)), [self.kv.get(key)])
        self.kv.delete(key)
        self.assertIsNone(self.kv.get(key))
        self.kv.incr(7)
        self.assertEqual(self.kv.get("7").value, b"1")

    def test_a_ttl_may_be_a_number_or_a_timedelta(self):
        for ttl in [3600, 3600.0, timedelta(hours=1)]:
            keys = [f"{ttl!r}/{number}" for number in range(5)]
            self.kv.put(keys[0], "", ttl=ttl)
            self.kv.batch({keys[1]: ""}, ttl=ttl)
            self.kv.incr(keys[2], ttl=ttl)
            self.kv.transaction({"key": keys[3], "value": "", "ttl": ttl}, {"key": keys[4], "value": ""})
            self.kv.expire(keys[4], ttl)
            for key in keys:
                self.assertAlmostEqual(self.kv.get(key).ttl, 3600, delta=300)
        with self.assertRaises(ValueError):
            self.kv.put("a", "", ttl=float("nan"))

    def test_old_and_closed_connections_are_not_used(self):
        with running(Relay(NODE)) as relay:
            with Client([relay.name], TOKEN) as kv:
                kv.get("a")
                kv.get("a")
                self.assertEqual(len(relay.connections), 1)
                with mock.patch("time.monotonic", return_value=time.monotonic() + 110):
                    kv.get("a")
                self.assertEqual(len(relay.connections), 2)
            kv.get("a")
            kv.close()
            self.assertEqual(len(relay.connections), 3)

    def test_old_connections_end_without_a_call_to_their_node(self):
        with stub() as first, stub() as second, Client([first.name]) as kv:
            kv.delete("a")
            kv.set_nodes([first.name, second.name])
            first.usual_answer = (429, '{"error":"rate_limited"}')
            kv.delete("a")
            later = mock.patch("time.monotonic", return_value=time.monotonic() + 51)
            with later, mock.patch("secrets.choice", lambda nodes: next(n for n in nodes if n.name == second.name)):
                kv.delete("a")
            self.assertEqual((len(first.requests), first.ended.get(timeout=40)), (2, first.clients[0]))

    def test_a_fork_does_not_wait_behind_the_requests_of_its_parent(self):
        one_at_a_time = mock.patch("kvstore._queues.REQUESTS_PER_KEY", 1)
        with one_at_a_time, stub() as server, Client([server.name], timeout=60) as kv:
            threading.Thread(target=kv.delete, args=["held", "present"]).start()
            server.held.get()
            fork = multiprocessing.get_context("fork").Process(target=kv.delete, args=["held", "present"])
            fork.start()
            try:
                server.held.get(timeout=50)
            finally:
                server.release.set()
                fork.join()

    def test_a_call_that_has_spent_most_of_the_callers_deadline_in_a_queue_is_not_sent(self):
        enter_queue = Turn.wait

        def give_up(*_):
            clock.monotonic.return_value += 100
            raise KeyboardInterrupt

        def wait_in_queue(*arguments):
            clock.monotonic.return_value += 70
            return enter_queue(*arguments)

        with stopped_clock() as clock, stub() as server, Client([numeric(server)], timeout=600) as kv:
            with mock.patch("kvstore._race.Exchange", give_up), self.assertRaises(KeyboardInterrupt):
                kv.delete("a")
            with mock.patch("kvstore._queues.Turn.wait", wait_in_queue):
                clock.sleep.side_effect = KeyboardInterrupt
                with self.assertRaises(KeyboardInterrupt):
                    kv.delete("a", "present")
                self.assertEqual(server.requests, [])
                clock.sleep.side_effect = lambda _: None
                kv.delete("a", "present")
            self.assertEqual(server.calls, ["/delete"])

    def test_a_client_can_be_passed_to_a_pool_of_processes(self):
        self.kv.transaction({"key": "own/pool", "value": "passed"})
        with multiprocessing.get_context("fork").Pool(1) as pool:
            self.assertEqual(pool.apply(Client.get, [self.kv, "own/pool"]), self.kv.get("own/pool"))

    def test_forks_choose_their_own_nodes(self):
        with stub() as first, stub() as second, Client([first.name, second.name]) as kv:
            for _ in range(24):
                fork = multiprocessing.get_context("fork").Process(target=kv.delete, args=["a"])
                fork.start()
                fork.join()
            self.assertIn("/delete", first.requests)
            self.assertIn("/delete", second.requests)

    def test_a_probe_waits_no_longer_than_the_timeout(self):
        last_node = mock.patch("secrets.choice", lambda nodes: nodes[-1])
        with stub() as first, stub() as second, Client([first.name, second.name], timeout=0.4) as kv:
            with recorded_probes() as timeouts, mock.patch("kvstore._cluster.REBALANCE_SECONDS", 0), last_node:
                kv.get("a")
            self.assertEqual(timeouts[0], 0.4)

    def test_a_silent_node_gets_more_time_to_answer_the_longer_the_others_refuse(self):
        def pause(_):
            clock.monotonic.return_value += 3

        with stopped_clock() as clock, stub(None) as distant, stub() as busy:
            clock.sleep.side_effect = pause
            kv = Client([numeric(distant)], retry_for=5)
            with self.assertRaises(UnknownOutcome):
                kv.delete("a")
            distant.usual_answer, busy.usual_answer = None, (429, '{"error":"rate_limited"}')
            kv.set_nodes([numeric(distant), numeric(busy)])
            with self.assertRaises(Unavailable):
                kv.with_options(retry_for=0).get("a")
            pause(0)
            with recorded_probes() as timeouts, self.assertRaises(Unavailable):
                kv.get("a")
            self.assertEqual(timeouts[:2], [0.3, 2])

    def test_each_address_of_a_name_gets_its_turn(self):
        with stub() as server, unreachable() as dropping, down() as refusing:
            addresses = [dropping, refusing, server.name]
            ports = [address.split(":")[1] for address in addresses]
            found = [socket.getaddrinfo("127.0.0.1", port, type=socket.SOCK_STREAM)[0] for port in ports]
            with mock.patch("socket.getaddrinfo", return_value=found), PATIENT_CONNECTS:
                Client(["name:1"], timeout=60, retry_for=0).delete("a")

    def test_a_write_whose_connection_is_overdue_goes_to_another_node(self):
        with stub() as first, stub() as second, unreachable() as dropping:
            kv = Client([first.name], timeout=60, retry_for=0)
            kv.delete("a")
            kv.close()
            kv.set_nodes([first.name, second.name])
            ports = {first.server_port: dropping.split(":")[1]}
            look_up = socket.getaddrinfo

            def redirect(_host, port, **options):
                return look_up("127.0.0.1", ports.get(port, port), **options)

            with mock.patch("socket.getaddrinfo", redirect), PATIENT_CONNECTS:
                kv.delete("a")
            self.assertEqual(second.calls, ["/delete"])

    def test_a_connection_is_opened_for_callers_who_have_no_time_to_connect(self):
        with stub() as server, Client([server.name], timeout=60) as kv:
            interruption = mock.patch("kvstore._exchange.Exchange.wake_at", side_effect=KeyboardInterrupt)
            with interruption, mock.patch("kvstore._blocking_runtime.BlockingRuntime.spawn", side_effect=run):
                self.assertRaises(KeyboardInterrupt, kv.delete, "a")
            with mock.patch("socket.getaddrinfo", self.fail):
                kv.delete("b")

    def test_a_write_probes_an_idle_node_while_a_call_to_another_is_overdue(self):
        with stubs(2, (200, "")) as (slow, idle), mock.patch("random.shuffle"):
            kv = Client([idle.name], timeout=600)
            idle.answers = [(429, "")]
            self.assertRaises(Unavailable, kv.with_options(retry_for=0).delete, "a")
            kv.set_nodes([slow.name, idle.name])
            idle.is_frozen = True
            threading.Thread(target=kv.delete, args=["held"]).start()
            while "held" not in slow.held.get():
                pass
            time.sleep(OVERDUE_SECONDS)
            kv.delete("a")
            self.assertEqual(idle.calls, ["/delete"])

    def test_a_reused_connection_counts_towards_the_bound_when_it_is_idle_again(self):
        with stub() as server, mock.patch("kvstore._nodes.IDLE_CONNECTIONS_MAX", 1):
            kv = Client([server.name], timeout=600)
            kv.delete("a")
            on_reused_connection = threading.Thread(target=kv.delete, args=["held"])
            on_reused_connection.start()
            server.held.get()
            kv.delete("b")
            server.release.set()
            on_reused_connection.join()
            self.assertIn(server.ended.get(timeout=40), server.clients)

    def test_a_large_read_that_a_node_does_not_take_in_is_hedged(self):
        with socket.create_server(("127.0.0.1", 0)) as frozen, stub() as server, mock.patch("random.shuffle"):
            kv = Client([f"127.0.0.1:{frozen.getsockname()[1]}", server.name], timeout=600)
            self.assertEqual(kv.mget(["k" * 20_000_000]), {})

    def test_an_idempotency_key_cannot_add_a_header(self):
        with self.assertRaises(ValueError):
            self.kv.put("a", "", idempotency_key="a\r\nX-KV-After: 1")

    def test_the_timeout_of_a_signal_handler_reaches_the_caller(self):
        def give_up(*_):
            raise TimeoutError("timed out")

        signal.signal(signal.SIGALRM, give_up)
        with silent() as server, mock.patch("kvstore._node.Node.open_spare"):
            kv = Client([numeric(server)], retry_for=0)
            calls = [lambda: kv.get("a"), lambda: kv.put("a", ""), lambda: next(kv.watch("a", on_break=self.fail))]
            for step in ["socket.getaddrinfo", "select.poll", "kvstore._connection.Connection.receive"]:
                for call in calls:
                    alarm = mock.patch(step, side_effect=lambda *_, **__: signal.raise_signal(signal.SIGALRM))
                    with alarm, self.assertRaises(TimeoutError):
                        call()


unittest.main()
