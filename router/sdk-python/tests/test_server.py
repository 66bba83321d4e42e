"""The client against `undb dev`. `router/sdks test UNDB` runs these tests."""

import asyncio
import os
import re
import socket
import subprocess
import time
import urllib.parse
import urllib.request
from collections.abc import Iterable, Iterator

import pytest

import undb
from undb import Span

pytestmark = pytest.mark.skipif("UNDB_BIN" not in os.environ, reason="UNDB_BIN does not name an undb binary")


@pytest.fixture(scope="module")
def addresses(tmp_path_factory: pytest.TempPathFactory) -> Iterator[dict[str, str]]:
    binary, directory = os.environ["UNDB_BIN"], tmp_path_factory.mktemp("dev")
    ports = [f"--{name}=127.0.0.1:0" for name in ("api", "resp", "http")]
    log = directory / "log"
    with log.open("w") as output:
        server = subprocess.Popen([binary, "dev", f"--dir={directory}/data", *ports], stdout=output, stderr=output)
    try:
        while not re.search(r"^ready.*\n", printed := log.read_text(), re.MULTILINE):
            assert server.poll() is None, printed
            time.sleep(0.05)
        found = dict(re.findall(r"(\w+):? (?:\w+://)?(127\.0\.0\.1:\d+)", printed))
        manifest = "{apiVersion: undb.io/v1alpha1, kind: Table, metadata: {name: default}, spec: {changes: {}}}"
        subprocess.run([binary, "apply", "-f", "-", "--endpoint", found["api"]], input=manifest.encode(), check=True)
        yield found
    finally:
        server.kill()
        server.wait()


@pytest.fixture
def client(addresses: dict[str, str]) -> Iterator[undb.Client]:
    with undb.Client(addresses["grpc"]) as client:
        client.table("default").delete_range(Span.all())
        yield client


def names(records: Iterable[undb.Record]) -> list[str]:
    """Each record must have its hash key as its value."""
    records = list(records)
    assert [record.value for record in records] == [record.key.hash for record in records]
    return [record.key.hash.decode() for record in records]


@pytest.mark.parametrize(("printed", "protocol"), [("redis", "Redis"), ("http", "HTTP"), ("graphs", "Bolt")])
def test_a_wrong_port_is_named(addresses: dict[str, str], printed: str, protocol: str) -> None:
    wrong = addresses[printed]
    with pytest.raises(undb.NotSupportedError, match=f"port for {protocol}"):
        undb.Client(wrong).table("default").put("a", "1")
    with pytest.raises(undb.NotSupportedError, match=f"port for {protocol}"):
        asyncio.run(undb.aio.Client(wrong).table("default").get("a"))
    with undb.Client([wrong, addresses["grpc"]]) as client:
        client._gateways.current = client._gateways.endpoints[0]
        assert client.table("default").get("missing") is None


def test_a_scan_has_a_limit(client: undb.Client) -> None:
    table = client.table("default")
    table.write_many(undb.Put(name, name) for name in "abcd")
    pages = list(table.scan_pages(limit=3, page_size=2))
    assert [names(page.records) for page in pages] == [["a", "b"], ["c"]]
    assert names(table.scan(limit=3, cursor=pages[-1].cursor)) == ["d"]
    assert names(table.scan(limit=0)) == []


def test_a_value_that_was_not_read_does_not_look_empty(client: undb.Client) -> None:
    table = client.table("default")
    table.put("a", "1")
    with pytest.raises(undb.ConditionFailedError) as failed:
        table.put("a", "2", if_exists=False)
    current = failed.value.current
    assert current and not current.has_value and "value=<not read>" in repr(current)


def test_a_key_with_braces_has_one_name(client: undb.Client, addresses: dict[str, str]) -> None:
    table, users = client.table("default"), ["user:{42}:cart", "user:{z}", "user:{}"]
    for name in "invoice:{user:42}", *users:
        table.put(name, name)
    url = f"http://{addresses['http']}/v1/tables/default/kv/{urllib.parse.quote(users[0])}"
    with urllib.request.build_opener(urllib.request.ProxyHandler({})).open(url) as response:
        assert response.read().decode() == users[0]
    assert names(table.scan(Span.prefix("user:"))) == users
    assert table.delete_prefix("user:") == 3
    assert names(table.scan()) == ["invoice:{user:42}"]


def test_an_empty_prefix_is_refused(client: undb.Client, addresses: dict[str, str]) -> None:
    table = client.table("default")
    table.put("a", "a")
    with pytest.raises(undb.InvalidArgumentError, match="empty prefix"):
        table.delete_prefix("")
    with pytest.raises(undb.InvalidArgumentError, match="empty prefix"):
        asyncio.run(undb.aio.Client(addresses["grpc"]).table("default").delete_prefix(b""))
    for span in Span.prefix(""), Span.between(""):
        with pytest.raises(undb.InvalidArgumentError, match=r"Span\.all"):
            table.delete_range(span)
    assert table.delete_range(Span.all()) == 1


def test_hundreds_of_watchers_leave_room_for_other_calls(addresses: dict[str, str], client: undb.Client) -> None:
    keys, table = [f"worker/{number}" for number in range(200)], client.table("default")
    watchers = [table.watch(Span.within(key)) for key in keys]

    async def watch_and_write() -> list[str]:
        async with undb.aio.Client(addresses["grpc"]) as other:
            same = other.table("default")
            opened = await asyncio.gather(*(same.watch(Span.within(key)) for key in keys))
            await asyncio.gather(*(same.put(key, key) for key in keys))
            return names([(await anext(watcher)).record for watcher in opened])

    assert asyncio.run(watch_and_write()) == keys
    assert names(next(watcher).record for watcher in watchers) == keys
    assert table.get(keys[0]) is not None


def contents(records: Iterable[undb.Record | None]) -> list[str | None]:
    return [record and f"{record.key.hash.decode()}={record.value.decode()}" for record in records]


@pytest.mark.parametrize("reverse", [False, True])
@pytest.mark.parametrize("limit", [2, 9])
@pytest.mark.parametrize("first", ["get", "scan"])
def test_the_reads_of_a_transaction_are_repeatable(client: undb.Client, first: str, limit: int, reverse: bool) -> None:
    table, runs = client.table("default"), []
    changed, inserted, deleted = keys = ["k3", "k2", "k1"] if reverse else ["k1", "k2", "k3"]
    table.write_many(undb.Put(key, "old") for key in (changed, deleted, "k0" if reverse else "k4"))

    def work(tx: undb.Transaction) -> None:
        if first == "get":
            tx.get_many(table, keys)
        else:
            tx.scan(table, Span.prefix("k"), limit=limit, reverse=reverse)
        if not runs:
            table.write_many([undb.Put(changed, "new"), undb.Put(inserted, "new"), undb.Delete(deleted)])
        scans = [tx.scan(table, span, limit=2, reverse=reverse) for span in (Span.between("k", "l"), None)]
        runs.append([*map(contents, scans), contents(tx.get_many(table, keys))])

    client.transact(work)
    old, new = [f"{changed}=old", f"{deleted}=old"], [f"{changed}=new", f"{inserted}=new"]
    assert runs == [[old, old, [old[0], None, old[1]]], [new, new, [*new, None]]]


def test_a_scan_does_not_read_an_incremented_key_beyond_its_result(client: undb.Client) -> None:
    table, runs = client.table("default"), []
    table.write_many(undb.Put(f"job/{n}", "1") for n in range(3))

    def work(tx: undb.Transaction) -> None:
        for key in "job/0", "job/2", "job/taken":
            tx.write(table, undb.Increment(key))
        runs.append(contents(tx.scan(table, Span.prefix("job/"), limit=1)))
        if len(runs) == 1:
            table.write_many([undb.Increment("job/2"), undb.Increment("job/taken")])

    client.transact(work)
    assert runs == [["job/0=2"]]
    assert contents(table.scan()) == ["job/0=2", "job/1=1", "job/2=3", "job/taken=2"]


def test_a_transaction_depends_on_a_collection_that_it_could_not_get(
    client: undb.Client, addresses: dict[str, str]
) -> None:
    host, port = addresses["redis"].split(":")
    with socket.create_connection((host, int(port))) as redis, redis.makefile("rb") as replies:
        redis.sendall(b"RPUSH queue first\r\n")
        assert replies.readline() == b":1\r\n"
    table = client.table("default")

    def is_collection(tx: undb.Transaction) -> bool:
        tx.put(table, "other", "value")
        try:
            tx.get(table, "queue")
        except undb.WrongKindError:
            table.put("queue", "text")
            return True
        return False

    assert not client.transact(is_collection)


def test_a_transaction_gets_a_paged_string_that_it_has_scanned(client: undb.Client, addresses: dict[str, str]) -> None:
    host, port = addresses["redis"].split(":")
    with socket.create_connection((host, int(port))) as redis, redis.makefile("rb") as replies:
        redis.sendall(b"SETRANGE paged 40000 end\r\n")
        assert replies.readline() == b":40003\r\n"
    table = client.table("default")

    def work(tx: undb.Transaction) -> None:
        scanned = tx.scan(table, Span.prefix("paged"), limit=1)
        record = tx.get(table, "paged")
        assert scanned == [record] and record and record.value == bytes(40000) + b"end"
        assert tx.scan(table, limit=1) == scanned

    client.transact(work)


def test_a_transaction_passes_hidden_pages_in_few_reads(client: undb.Client, addresses: dict[str, str]) -> None:
    host, port = addresses["redis"].split(":")
    with socket.create_connection((host, int(port))) as redis, redis.makefile("rb") as replies:
        redis.sendall(b"*402\r\n$5\r\nRPUSH\r\n$4\r\nlist\r\n" + b"$8000\r\n%b\r\n" % bytes(8000) * 400)
        assert replies.readline() == b":400\r\n"
    table, page_counts = client.table("default"), []
    table.write_many(undb.Put(key, "old") for key in "xyz")

    def work(tx: undb.Transaction) -> None:
        assert [record.key.hash for record in tx.scan(table, limit=2)] == [b"list", b"x"]
        page_counts.append(len(tx._reads[table.name].pages))
        table.put("z", "a write beyond the result causes no conflict")

    client.transact(work)
    assert 2 < page_counts[0] < 50
