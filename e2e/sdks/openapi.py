"""Writes and reads through the client that openapi-python-client has generated: openapi.py URL."""

import io
import sys

from generated import Client
from generated.api.default import batch, get_value, increment, put_value, remove_ttl, set_ttl
from generated.models import Batch
from generated.types import File

client = Client(sys.argv[1], raise_on_unexpected_status=True)
value = bytes(range(256))
assert put_value.sync_detailed("default", "a/b c", client=client, body=File(io.BytesIO(value))).status_code == 204
assert get_value.sync("default", "a/b c", client=client).payload.read() == value
assert set_ttl.sync_detailed("default", "a/b c", client=client, ttl_ms=60_000).status_code == 204
assert remove_ttl.sync_detailed("default", "a/b c", client=client).status_code == 204
assert increment.sync("default", "count", client=client, by=5).value == 5
body = Batch.from_dict({"mutations": [{"op": "increment", "key": "count", "if_value": "5"}]})
assert batch.sync("default", client=client, body=body).results[0].value == 6
assert batch.sync("default", client=client, body=body).failed_index == 0
print("ok")
