"""Both Python clients behind the interface that the shared scenarios use."""

import asyncio
import inspect
import os
import ssl
import threading
import time
from concurrent.futures import FIRST_COMPLETED, Future, wait
from contextlib import contextmanager
from functools import partial

import kvstore

monotonic = time.monotonic
skipped = []
time.monotonic = lambda: monotonic() + sum(skipped)
LOOP = asyncio.new_event_loop()
threading.Thread(target=LOOP.run_forever, daemon=True).start()


def client_options(token=None, ca=None, hooks=None, **options):
    options |= {"token": token, "tls": ca and ssl.create_default_context(cafile=ca)}
    if hooks:
        options["token"] = partial(hooks.read, "token")
        options["headers"] = lambda: {"traceparent": hooks.read("traceparent")}
        options["on_attempt"] = hooks.note
    return options


class PythonClient(kvstore.Client):
    pid = os.getpid
    skip = skipped.append

    def __init__(self, nodes, token=None, **options):
        super().__init__(nodes, **client_options(token, **options))


def in_loop(function, *arguments, **options):
    async def call():
        result = function(*arguments, **options)
        return await result if inspect.isawaitable(result) else result

    return asyncio.run_coroutine_threadsafe(call(), LOOP).result()


class AsyncioClient:
    """Makes the calls of all threads in one event loop."""

    pid = os.getpid
    skip = skipped.append

    def __init__(self, nodes, token=None, **options):
        self.client = kvstore.AsyncClient(nodes, **client_options(token, **options))

    def with_options(self, **options):
        other = object.__new__(AsyncioClient)
        other.client = self.client.with_options(**options)
        return other

    def __getattr__(self, method):
        return partial(in_loop, getattr(self.client, method))

    @contextmanager
    def live_map(self, prefix):
        block = self.client.live_map(prefix)
        values = in_loop(block.__aenter__)
        try:
            yield values
        finally:
            in_loop(block.__aexit__, None, None, None)

    @contextmanager
    def lock(self, *arguments, **options):
        """Holds the lock in a task, which outlasts its cancellation until the caller's block has ended."""
        granted, has_left = Future(), asyncio.Event()

        async def hold():
            async with self.client.lock(*arguments, **options) as lease:
                granted.set_result(lease)
                try:
                    await has_left.wait()
                finally:
                    await has_left.wait()

        holding = asyncio.run_coroutine_threadsafe(hold(), LOOP)
        wait([granted, holding], return_when=FIRST_COMPLETED)
        try:
            if granted.done():
                yield granted.result()
        finally:
            in_loop(has_left.set)
            holding.result()

    def scan(self, prefix, **options):
        return iter(partial(in_loop, anext, self.client.scan(prefix, **options), None), None)

    def watch(self, prefix):
        return iter(partial(in_loop, anext, self.client.watch(prefix), None), None)
