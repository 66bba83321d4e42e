"""The rows that use Redis commands, the HTTP API, the Python SDK and the import."""

import json
import os
import subprocess
from collections.abc import Callable, Iterator
from itertools import batched, cycle
from types import EllipsisType

import undb
from undb_breadth.resp import Command, Reply, Word
from undb_breadth.servers import Redis, Undb
from undb_breadth.trial import Row, Step, Trial

type Template = tuple[Word | EllipsisType, ...]

VALUE = b"v" * 100
COUNT_SCRIPT = "local n = redis.call('INCR', KEYS[1]); redis.call('EXPIRE', KEYS[1], 3600); return n"
HGET_SCRIPT = "local all = {} for i, key in ipairs(KEYS) do all[i] = redis.call('HGET', key, 'field:3') end return all"


def each(t: Trial, *templates: Template) -> list[Command]:
    """Returns these commands for each key, with the key in place of `...`."""
    return [tuple(key if word is ... else word for word in template) for key in t.keys for template in templates]


def key_batches(t: Trial, size: int) -> Iterator[tuple[str, ...]]:
    return batched(t.keys, size, strict=False)


def alone(*templates: Template) -> Step[list[Reply]]:
    return lambda t: t.calls(each(t, *templates))


def piped(*templates: Template, depth: int = 100) -> Step[list[Reply]]:
    return lambda t: t.pipelines(each(t, *templates), depth)


def multi(*templates: Template, depth: int = 100) -> Step[list[Reply]]:
    return lambda t: t.transactions(each(t, *templates), depth)


def on_big(command: str, *arguments: Word) -> Step[Reply]:
    return lambda t: t.redis(command, t.big, *arguments)


def as_dict(reply: list[bytes]) -> dict[bytes, bytes]:
    """Makes a hash comparable, because the order of its fields is not defined."""
    return dict(zip(reply[::2], reply[1::2], strict=True))


def as_dicts(step: Step[list[Reply]]) -> Step:
    return lambda t: [as_dict(reply) for reply in step(t)]


def grow(command: str, member: Callable[[int], Command], batch: int) -> Step:
    """Returns a step that adds n members to the big key, in commands of `batch` members."""

    def step(t: Trial) -> list[Reply]:
        parts = batched(t.random.sample(range(t.n), t.n), batch, strict=False)
        return t.calls((command, t.big, *(word for number in part for word in member(number))) for part in parts)

    return step


def field(number: int) -> tuple[str, str]:
    return f"field:{number}", f"value:{number}"


def mset(t: Trial, batch: int = 500) -> None:
    t.calls(("MSET", *(word for key in part for word in (key, VALUE))) for part in key_batches(t, batch))


def mget(t: Trial, batch: int = 500) -> list[Reply]:
    return [value for part in key_batches(t, batch) for value in t.redis("MGET", *part)]


def rank_ranges(t: Trial) -> list[Reply]:
    ranks = (t.random.randrange(t.n - 9) for _ in range(100))
    return t.calls(("ZRANGE", t.big, rank, rank + 9) for rank in ranks)


def prefix_patterns(t: Trial) -> list[str]:
    return [t.key(f"{number}*") for number in range(100, 110)]


def scan_keys(t: Trial, pattern: str) -> Iterator[list[bytes]]:
    cursor = None
    while cursor != b"0":
        cursor, keys = t.redis("SCAN", cursor or 0, "MATCH", pattern, "COUNT", 1000)
        if keys:
            yield keys


def scan_prefixes(t: Trial) -> list[list[bytes]]:
    # SCAN may return a key more than once.
    return [sorted({key for keys in scan_keys(t, pattern) for key in keys}) for pattern in prefix_patterns(t)]


def scan_values(t: Trial) -> dict[bytes, bytes]:
    pages = scan_keys(t, f"{t.prefix}*")
    return {key: value for keys in pages for key, value in zip(keys, t.redis("MGET", *keys), strict=True)}


def connect_clients(t: Trial) -> None:
    t.clients = [t.connect() for _ in range(16)]


def subscribe(t: Trial) -> None:
    t.subscriber = t.connect()
    t.subscriber("SUBSCRIBE", t.big)


def publish(t: Trial) -> list[tuple[Reply, Reply]]:
    return [(t.redis("PUBLISH", t.big, VALUE), t.subscriber.reply()) for _ in range(t.n)]


def http_put(t: Trial) -> list[bytes]:
    for key in t.keys:
        t.http("PUT", f"kv/{key}", VALUE)
    return [b"OK"] * t.n


def http_scan(t: Trial) -> dict[bytes, bytes]:
    found: dict[bytes, bytes] = {}
    cursor = ""
    while True:
        page = json.loads(t.http("GET", f"scan?prefix={t.prefix}&tagged=none&encoding=text&limit=1000{cursor}"))
        found |= {record["key"].encode(): record["value"].encode() for record in page["records"]}
        if page["cursor"] is None:
            return found
        cursor = f"&cursor={page['cursor']}"


def value_of(record: undb.Record | None) -> bytes | None:
    return None if record is None else record.value


def python_put(t: Trial) -> list[bytes]:
    for key in t.keys:
        t.table.put(key, VALUE)
    return [b"OK"] * t.n


def python_get_many(t: Trial) -> list[bytes | None]:
    return [value_of(record) for part in key_batches(t, 500) for record in t.table.get_many(part)]


def python_scan(t: Trial) -> dict[bytes, bytes]:
    return {record.key.hash: record.value for record in t.table.scan(undb.Span.prefix(t.prefix))}


def python_write_many(t: Trial) -> None:
    t.table.write_many(undb.Put(key, VALUE) for key in t.keys)


def write_rdb(t: Trial) -> None:
    """Writes an RDB file of version 9 without a checksum. Its keys alternate between strings and small hashes."""

    def text(word: bytes | str) -> bytes:
        data = word if isinstance(word, bytes) else word.encode()
        return (0x4000 | len(data)).to_bytes(2) + data

    small_hash = bytes([len(FIELDS) // 2]) + b"".join(map(text, FIELDS))
    values = cycle([(b"\0", text(VALUE)), (b"\4", small_hash)])
    records = b"".join(kind + text(key) + value for key, (kind, value) in zip(t.keys, values, strict=False))
    (t.server.dir / "dump.rdb").write_bytes(b"REDIS0009\xfe\0" + records + b"\xff" + bytes(8))


def import_rdb(t: Trial) -> bytes:
    assert isinstance(t.server, Undb)
    environment = {**os.environ, "UNDB_ENDPOINT": f"127.0.0.1:{t.server.ports['api']}"}
    command = [str(t.server.binary), "import", "--table", t.table_name, "dump.rdb"]
    subprocess.run(command, cwd=t.server.dir, env=environment, check=True, capture_output=True)
    return b"OK"


def read_imported(t: Trial) -> tuple[list[Reply], list[Reply]]:
    return mget(t), t.pipelines(("HGET", key, "field:3") for key in t.keys[1::2])


FIELDS = [word for number in range(10) for word in field(number)]
SET, GET = ("SET", ..., VALUE), ("GET", ...)
HSET: Template = ("HSET", ..., *FIELDS)
HGET, HGETALL = ("HGET", ..., "field:3"), ("HGETALL", ...)
RPUSH, LPOP = ("RPUSH", ..., "a", "b", "c"), ("LPOP", ...)
small_hashes, lists, read_lists = piped(HSET), multi(RPUSH), piped(("LRANGE", ..., 0, -1))
big_hash, big_sorted_set = grow("HSET", field, 10_000), grow("ZADD", lambda x: (x, f"member:{x}"), 500)

# fmt: off
ROWS = [
    Row("SET", 40, alone(SET), check=mget),
    Row("SET, 16 clients", 160, lambda t: t.concurrently(each(t, SET)), connect_clients, mget),
    Row("INCR of one key, 16 clients", 160, lambda t: sorted(t.concurrently([("INCR", t.big)] * t.n)),
        connect_clients, on_big("GET")),
    Row("GET", 100, alone(GET), mset),
    Row("MSET of 100 keys", 500, lambda t: mset(t, 100), check=mget),
    Row("MGET of 500 keys", 1000, mget, mset),
    Row("HSET, small hashes", 40, alone(HSET), check=piped(HGET)),
    Row("HGET, small hashes", 100, alone(HGET), small_hashes),
    Row("HGETALL, small hashes", 100, as_dicts(alone(HGETALL)), small_hashes),
    Row("HSET, large hash", 2000, lambda t: t.calls(("HSET", t.big, f"field:{x}", VALUE) for x in t.picks(100)),
        big_hash, on_big("HLEN"), work=1),
    Row("HGET, large hash", 2000, lambda t: t.calls(("HGET", t.big, f"field:{x}") for x in t.picks(200)),
        big_hash, work=1),
    Row("LPUSH", 40, lambda t: t.calls([("LPUSH", t.big, VALUE)] * t.n), check=on_big("LRANGE", 0, -1)),
    Row("XADD", 40, lambda t: t.calls(("XADD", t.big, f"1-{x}", "f", VALUE) for x in range(t.n)),
        check=on_big("XRANGE", "-", "+")),
    Row("PUBLISH", 100, publish, subscribe, peer=Redis),

    Row("pipeline of SET, 1 shard", 200, piped(SET), check=mget, table="one"),
    Row("pipeline of SET, 8 shards", 200, piped(SET), check=mget),
    Row("pipeline of SET, 64 shards", 100, piped(SET), check=mget, table="wide"),
    Row("pipeline of SET, 16 clients", 512, lambda t: t.concurrently(each(t, SET), depth=16), connect_clients, mget),
    Row("pipeline of 4 SETs, 8 shards", 80, piped(SET, depth=4), check=mget),
    Row("pipeline of GET", 500, piped(GET), mset),
    Row("pipeline of GET, 64 shards", 500, piped(GET), mset, table="wide"),
    Row("pipeline of HGET", 100, piped(HGET), small_hashes),
    Row("pipeline of LPOP", 100, piped(LPOP), lists, read_lists),
    Row("pipeline of SETBIT", 100, piped(("SETBIT", ..., 77, 1)), check=piped(("GETBIT", ..., 77))),
    Row("pipeline of EVAL", 100, piped(("EVAL", COUNT_SCRIPT, 1, ...)), check=mget),
    Row("pipeline of DEL+RPUSH", 50, piped(("DEL", ...), RPUSH), lists, read_lists),
    Row("pipeline of GET+SET", 100, piped(GET, ("SET", ..., "new")), mset, mget),
    Row("MULTI of LPOP", 100, multi(LPOP), lists, read_lists),

    Row("MULTI of HGET", 100, multi(HGET), small_hashes),
    Row("MULTI of HGETALL, 1 shard", 100, as_dicts(multi(HGETALL)), small_hashes, table="one"),
    Row("EVAL of HGET", 100, lambda t: [t.redis("EVAL", HGET_SCRIPT, len(part), *part) for part in key_batches(t, 100)],
        small_hashes),
    Row("UNLINK of a large hash", 4000, on_big("UNLINK"), big_hash, on_big("HLEN"), work=1),
    Row("DEL of 100 small hashes", 100, lambda t: t.calls(("DEL", *part) for part in key_batches(t, 100)),
        small_hashes, piped(("EXISTS", ...))),
    Row("HSET fill, 500 a command", 4000, grow("HSET", field, 500), check=lambda t: as_dict(t.redis("HGETALL", t.big))),
    Row("SADD fill, 500 a command", 4000, grow("SADD", lambda x: (f"member:{x}",), 500),
        check=lambda t: sorted(t.redis("SMEMBERS", t.big))),
    Row("ZADD fill, 500 a command", 4000, big_sorted_set, check=on_big("ZRANGE", 0, -1)),
    # The check gives each try its own fill, so that a cost that only the first reads pay is always measured.
    Row("ZRANGE after a fill", 4000, rank_ranges, big_sorted_set, on_big("ZCARD"), work=1),
    Row("APPEND fill, 2 KB a command", 30, lambda t: t.calls([("APPEND", t.big, VALUE * 20)] * t.n),
        check=on_big("GET"), peer=Redis),

    Row("DBSIZE", 2000, lambda t: t.calls([("DBSIZE",)] * 10), mset, work=1, table="own", peer=Redis),
    Row("KEYS prefix*", 2000, lambda t: [sorted(t.redis("KEYS", pattern)) for pattern in prefix_patterns(t)], mset,
        table="own", peer=Redis),
    Row("SCAN MATCH prefix*", 2000, scan_prefixes, mset, table="own", peer=Redis),
    Row("FLUSHDB", 2000, lambda t: t.redis("FLUSHDB"), mset, lambda t: t.redis("DBSIZE"), table="own", peer=Redis),
    Row("RDB import", 500, import_rdb, write_rdb, read_imported, table="own", peer=Redis,
        peer_run=lambda t: t.redis("DEBUG", "RELOAD", "NOSAVE")),

    Row("HTTP get", 100, lambda t: [t.http("GET", f"kv/{key}") for key in t.keys], mset, peer_run=alone(GET)),
    Row("HTTP put", 40, http_put, check=mget, peer_run=alone(SET)),
    Row("HTTP scan", 1000, http_scan, mset, table="one", peer_run=scan_values),
    Row("Python get", 50, lambda t: [value_of(t.table.get(key)) for key in t.keys], mset, peer_run=alone(GET)),
    Row("Python put", 40, python_put, check=mget, peer_run=alone(SET)),
    Row("Python get_many of 500 keys", 1000, python_get_many, mset, peer_run=mget),
    Row("Python scan", 1000, python_scan, mset, table="one", peer_run=scan_values),
    Row("Python write_many", 200, python_write_many, check=mget, peer_run=mset),
]
# fmt: on
