"""Uses the client that openapi-python-client has generated into the current directory. Argument: the base URL."""
import sys
from io import BytesIO

from kvstore_client import Client
from kvstore_client.api.default import batch, cluster, delete, delete_bytes, get, get_bytes, get_many, get_several
from kvstore_client.api.default import health, put, put_bytes, scan
from kvstore_client.models import Batch, Item, KeyList, Put
from kvstore_client.types import File

client = Client(base_url=sys.argv[1])

photo = bytes(range(256))
assert put_bytes.sync("a/b +%é", client=client, body=File(BytesIO(photo))) == "OK"
assert get_bytes.sync("a/b +%é", client=client).payload.read() == photo
assert put.sync(client=client, body=Put(key="text", value="a\u2028b", ttl=60)) == "OK"
assert get.sync(client=client, key="text").payload.read().decode() == "a\u2028b"
assert get_several.sync(client=client, key=["text", "none"]).to_dict() == {"text": "a\u2028b"}
with client.get_httpx_client().stream("GET", "/watch?key=text") as stream:
    assert next(line for line in stream.iter_lines() if '"key"' in line).endswith("}")

for answer, status, code in [
    (get.sync_detailed(client=client, key="none"), 404, "not_found"),
    (put.sync_detailed(client=client, body=Put(key="text", value="v", if_="absent")), 412, "unmatched"),
    (delete_bytes.sync_detailed("text", client=client, if_match='"other"'), 412, "unmatched"),
    (scan.sync_detailed(client=client, limit=0), 400, "bad_limit"),
]:
    assert (answer.status_code, answer.parsed.error) == (status, code), answer

keys = [f"q é/{number}" for number in range(5)]
assert batch.sync(client=client, body=Batch(items=[Item(key=key, value="v") for key in keys])) == "Batch Processed"
for reverse in [False, True]:
    found, cursor = [], ""
    while cursor is not None:
        page = scan.sync_detailed(client=client, prefix="q é/", limit=2, reverse=reverse, cursor=cursor)
        found += page.parsed.to_dict()
        cursor = page.headers.get("X-KV-Cursor")
    assert found == sorted(keys, reverse=reverse), found
assert scan.sync(client=client, prefix="q", keys=True) == keys
assert scan.sync(client=client, prefix="q", delimiter="/", keys=True).to_dict() == {"prefixes": ["q é/"], "keys": []}
assert get_many.sync(client=client, body=KeyList(keys=keys[:1])).to_dict() == {keys[0]: "v"}
assert delete.sync(client=client, key=keys[0]) == "Deleted"
assert delete.sync(client=client, prefix="q é/") == '{"deleted":4,"more":false}\n'

assert delete_bytes.sync("text", client=client) == "Deleted"
assert health.sync(client=client).status == "ok"
assert len(cluster.sync(client=client).members) == 1
