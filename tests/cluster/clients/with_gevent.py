"""Tests the Python client under gevent, on the node in NODE."""

from gevent import monkey

monkey.patch_all()

import os
import signal
from unittest import TestCase

import gevent
from kvstore import Client
from servers import silent, stubs

GREENLETS = 20
signal.alarm(280)
kv = Client([os.environ["NODE"]], os.environ["CLIENT_TOKEN"])


def count_under_lock():
    with kv.lock("lock", 60) as lease:
        row = kv.get("count")
        kv.transaction(lease.guard, {"key": "count", "value": str(int(row.value) + 1 if row else 1)})


with kv.live_map("count") as values:
    gevent.joinall([gevent.spawn(count_under_lock) for _ in range(GREENLETS)], raise_error=True)
    while values.get("count") != str(GREENLETS).encode():
        gevent.sleep(0.01)

# The servers are greenlets too, so they answer only if a call that waits lets others run.
with stubs(2, (200, "value")) as servers:
    assert Client([server.name for server in servers], timeout=600).get("freeze").value == b"value"

with silent() as server, TestCase().assertRaises(gevent.Timeout), gevent.Timeout(0.1):
    Client([server.name], timeout=600).put("a", "")
