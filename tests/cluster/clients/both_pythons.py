"""Tests what the shared scenarios lack of Client and AsyncClient, on the node in NODE."""

import asyncio
import os
import pickle
import signal
import socket
import threading
import time
import unittest
from contextlib import suppress
from email.utils import formatdate
from itertools import count
from unittest import mock

from kvstore import AsyncClient, Client, ConditionFailed, Error, LeaseLost, Unavailable, UnknownOutcome
from kvstore._asyncio_runtime import AsyncioRuntime
from kvstore._node import OVERDUE_SECONDS
from kvstore._queues import REQUESTS_PER_KEY
from python_clients import AsyncioClient, PythonClient
from servers import down, silent, stub, stubs

NODE = os.environ["NODE"]
TOKEN = os.environ["CLIENT_TOKEN"]
TIME_LIMIT_SECONDS = 280
FOR_EVER = 2 * TIME_LIMIT_SECONDS
# Such a lease is first renewed after two seconds.
TTL = 10
VALUE = (200, "value", ("X-KV-Version", "1"))


def wait_until(condition):
    while not condition():
        time.sleep(0.01)


class BothClients:
    def setUp(self):
        self.key = self.id()
        self.kv = self.Client([NODE], TOKEN)
        self.addCleanup(self.kv.close)

    def test_a_name_that_hangs_in_the_resolver_holds_up_no_call(self):
        look_up, has_ended, hanging = socket.getaddrinfo, threading.Event(), []
        self.addCleanup(has_ended.set)

        def resolve(host, port, **options):
            if host == "hanging.invalid":
                hanging.append(host)
                has_ended.wait()
            return look_up("127.0.0.1", port, **options)

        with stub() as server, mock.patch("socket.getaddrinfo", resolve), mock.patch("random.shuffle"):
            name = f"hanging.invalid:{server.server_port}"
            kv = self.Client([name], timeout=0.1, retry_for=0)
            for _ in range(3):
                self.assertRaises(Unavailable, kv.delete, "a")
            wait_until(lambda: hanging)
            self.assertEqual(len(hanging), 1)
            for call in ["get", "delete"]:
                getattr(self.Client([name, server.name], timeout=FOR_EVER, retry_for=0), call)("a")
            self.assertEqual(server.calls, ["/get", "/delete"])

    def test_a_read_that_a_proxy_refuses_goes_to_the_next_node(self):
        with stub((404, "<html>")) as proxy, stub(VALUE) as node, mock.patch("random.shuffle"):
            self.assertEqual(self.Client([proxy.name, node.name], retry_for=0).get("a").value, b"value")
        with stub((404, "<html>")) as proxy, self.assertRaisesRegex(Error, "404"):
            self.Client([proxy.name], retry_for=FOR_EVER).get("a")

    def test_a_response_that_is_not_http_or_has_a_surplus_ends_its_connection(self):
        with stub() as server:
            kv = self.Client([server.name], retry_for=0)
            server.before_answer = lambda output: output.write(b"SSH-2.0\r\n")
            self.assertRaises(UnknownOutcome, kv.delete, "a")
            server.before_answer = lambda output: output.write(b"HTTP/1.1 200 OK\r\nContent-Length: 1\r\n\r\n1" * 2)
            self.assertEqual([kv.get("a").value, kv.get("a").value], [b"1", b"1"])
            self.assertEqual(len(set(server.clients)), 3)

    def test_a_token_that_fails_hides_no_unknown_outcome(self):
        def token():
            if server.calls:
                raise OSError("no token")
            return TOKEN

        with stub(None) as server:
            server.usual_answer = (200, "1", ("Date", formatdate(usegmt=True)))
            self.assertRaises(UnknownOutcome, self.Client([server.name], token).incr, "a")

    def test_an_item_can_require_the_bytes_that_were_read(self):
        self.kv.put(self.key, "é")
        item = {"key": self.key, "if_value": self.kv.get(self.key).value, "value": "new"}
        self.kv.transaction(item)
        self.assertRaises(ConditionFailed, self.kv.transaction, item)

    def test_the_error_for_a_bad_idempotency_key_does_not_have_the_token(self):
        with self.assertRaises(ValueError) as raised:
            self.kv.put(self.key, "", idempotency_key="заказ")
        self.assertNotIn(TOKEN, repr(raised.exception))

    def test_headers_are_added_and_checked(self):
        authorization = {"Authorization": f"Bearer {TOKEN}"}
        for headers in [authorization, lambda: authorization]:
            self.assertIsNone(self.Client([NODE], headers=headers).get(self.key))
        for wrong in [{"a": "b\r\nc: d"}, {"a b": "c"}, {"Content-Length": "0"}, {"idempotency-key": "a"}]:
            self.assertRaises(ValueError, self.Client, [NODE], headers=wrong)

    def test_a_callback_that_fails_hides_no_result(self):
        with self.assertLogs("kvstore", "ERROR"):
            self.assertEqual(self.Client([NODE], TOKEN, on_attempt=lambda _: 1 / 0).incr(self.key), 1)

    def test_a_map_without_values_is_an_error(self):
        with down() as address, self.assertRaises(Unavailable):
            kv = self.Client([address], timeout=0.1, retry_for=0)
            with kv.live_map(""):
                self.fail()

    def test_a_lock_has_a_limited_wait_and_a_shortest_lease(self):
        with self.kv.lock(self.key, 60) as lease:
            with self.assertRaises(ConditionFailed), self.kv.lock(self.key, 60, wait=0.2):
                self.fail()
            self.assertTrue(lease.is_held)
        self.assertFalse(lease.is_held)
        with self.assertRaises(ValueError), self.kv.lock(self.key, 1):
            self.fail()

    def test_a_lease_is_lost_for_good_after_a_suspend(self):
        with self.assertRaises(LeaseLost), self.kv.lock(self.key, 60) as lease:
            with mock.patch("time.time", return_value=time.time() + 60):
                self.assertFalse(lease.is_held)
            self.assertFalse(lease.is_held)

    def test_closing_the_client_ends_a_lease(self):
        with self.assertRaises(LeaseLost), self.kv.lock(self.key, FOR_EVER) as lease:
            self.kv.close()
            self.assertFalse(lease.is_held)
        wait_until(lambda: self.kv.get(self.key) is None)


class Blocking(BothClients, unittest.TestCase):
    Client = PythonClient


class Asyncio(BothClients, unittest.TestCase):
    Client = AsyncioClient


class OnlyAsyncio(unittest.IsolatedAsyncioTestCase):
    async def test_a_rush_of_calls_shares_a_few_connections(self):
        with stubs(1, VALUE) as (server,):
            async with AsyncClient([server.name], timeout=FOR_EVER) as kv:
                await asyncio.gather(*[kv.get(number) for number in range(500)])
            self.assertLessEqual(len(set(server.clients)), AsyncioRuntime.calls_max)

    async def test_a_lease_does_not_wait_behind_a_rush(self):
        with stubs(1, VALUE) as (server,):
            async with AsyncClient([server.name], timeout=FOR_EVER) as kv, kv.lock("a", TTL):
                rush = asyncio.gather(*[kv.get("held") for _ in range(2 * AsyncioRuntime.calls_max)])
                server.requests.clear()
                await asyncio.to_thread(wait_until, lambda: "/put" in server.calls)
                server.release.set()
                await rush

    async def test_a_cancelled_write_is_reset(self):
        with silent() as server:
            attempts = []
            kv = AsyncClient([server.name], timeout=FOR_EVER, on_attempt=attempts.append)
            for seconds in (0.05 * 2**step for step in count()):
                with self.assertRaises(TimeoutError):
                    await asyncio.wait_for(kv.put("a", ""), seconds)
                if isinstance(attempts[-1].error, UnknownOutcome):
                    break
            self.assertEqual(server.endings.get(), "reset")

    async def test_a_write_that_is_cancelled_in_a_queue_is_never_sent(self):
        with stubs(1, VALUE) as (server,):
            async with AsyncClient([server.name], timeout=FOR_EVER) as kv:
                writes = [asyncio.create_task(kv.delete("held", "present")) for _ in range(REQUESTS_PER_KEY)]
                queued = asyncio.create_task(kv.put("held", "", "absent"))
                for _ in writes:
                    await asyncio.to_thread(server.held.get)
                queued.cancel()
                server.release.set()
                await asyncio.gather(*writes)
                await kv.delete("held", "present")
                self.assertEqual(set(server.calls), {"/delete"})

    async def test_a_lost_lease_cancels_its_block(self):
        async with AsyncClient([NODE], TOKEN) as kv:
            with down() as address, self.assertRaises(LeaseLost):
                async with kv.lock(self.id(), 5):
                    kv.set_nodes([address])
                    await asyncio.Event().wait()

    async def test_a_cancelled_holder_releases_its_lock(self):
        async with AsyncClient([NODE], TOKEN) as kv:
            with self.assertRaises(TimeoutError):
                async with asyncio.timeout(None) as deadline, kv.lock(self.id(), FOR_EVER):
                    deadline.reschedule(0)
                    await asyncio.Event().wait()
            self.assertIsNone(await kv.get(self.id()))

    async def test_a_cancelled_holder_does_not_wait_for_nodes_that_are_down(self):
        async with AsyncClient([NODE], TOKEN, retry_for=FOR_EVER) as kv:
            with down() as address, self.assertRaises(TimeoutError):
                async with asyncio.timeout(None) as deadline, kv.lock(self.id(), FOR_EVER):
                    kv.set_nodes([address])
                    deadline.reschedule(0)
                    await asyncio.Event().wait()

    async def test_calls_keep_their_turns_while_all_nodes_are_silent(self):
        with stubs(2, VALUE) as servers:
            for server in servers:
                server.is_frozen = True
            async with AsyncClient([server.name for server in servers], timeout=FOR_EVER) as kv:
                calls = [asyncio.create_task(kv.get(str(n))) for n in range(10 * AsyncioRuntime.calls_max)]
                await asyncio.wait(calls, timeout=8 * OVERDUE_SECONDS)
                sent = sum(len(server.calls) for server in servers)
                for server in servers:
                    server.release.set()
                await asyncio.gather(*calls)
        # The first calls give up their turns before both nodes are overdue, and each call may go to both.
        self.assertLessEqual(sent, 4 * AsyncioRuntime.calls_max)

    async def test_a_lock_whose_acquisition_is_cancelled_is_deleted(self):
        def cancel_after_write(attempt):
            if attempt.path == "/put":
                raise asyncio.CancelledError

        async with AsyncClient([NODE], TOKEN, on_attempt=cancel_after_write) as kv:
            with suppress(asyncio.CancelledError):
                async with kv.lock(self.id(), FOR_EVER):
                    self.fail()
            while await kv.get(self.id()):
                pass


class Pickling(unittest.TestCase):
    def test_a_client_can_be_pickled_while_it_holds_a_lock(self):
        with Client([NODE], TOKEN) as kv, kv.lock(self.id(), FOR_EVER):
            self.assertIsNotNone(pickle.loads(pickle.dumps(kv.get))(self.id()))


class EventLoops(unittest.TestCase):
    def test_a_client_outlasts_its_event_loop(self):
        kv = AsyncClient([NODE], TOKEN)
        self.assertEqual([asyncio.run(kv.incr(self.id())) for _ in range(3)], [1, 2, 3])
        asyncio.run(kv.close())


signal.alarm(TIME_LIMIT_SECONDS)
unittest.main(warnings="ignore")
