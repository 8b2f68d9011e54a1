"""A client for kvstore: `Client` for threads, forks and gevent, and `AsyncClient` for asyncio.

    kv = Client(["localhost:8081", "localhost:8082", "localhost:8083"])
    kv.put("greeting", "hello")
    print(kv.get("greeting"))

Requests use quorum consistency, and move on to the next node if one fails. Increments, transactions and conditional
writes are repeated too, and take effect at most once. Other writes raise UnknownOutcome if their answer is lost.
"""

from ._arguments import Duration, Json, Key
from ._async_client import AsyncClient
from ._client import Client
from ._errors import ConditionFailed, Error, LeaseLost, Unavailable, UnknownOutcome
from ._hooks import Attempt
from ._lease import Lease
from ._live_map import LiveMap
from ._rows import Row, unchanged

__all__ = [
    "AsyncClient",
    "Attempt",
    "Client",
    "ConditionFailed",
    "Duration",
    "Error",
    "Json",
    "Key",
    "Lease",
    "LeaseLost",
    "LiveMap",
    "Row",
    "Unavailable",
    "UnknownOutcome",
    "unchanged",
]
