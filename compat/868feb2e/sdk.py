"""Uses every public item that the Python SDK gained in release 868feb2e. It must run without changes.

It needs a gateway without tokens at UNDB_GATEWAY, whose table `python` is empty and which may create tables.
"""

import asyncio
import os
from collections.abc import Callable
from datetime import timedelta
from typing import TypeVar

import undb

GATEWAY = os.environ["UNDB_GATEWAY"]
E = TypeVar("E", bound=undb.UndbError)


def raised(kind: type[E], call: Callable[[], object]) -> E:
    try:
        call()
    except kind as error:
        return error
    raise AssertionError(f"{kind.__name__} was not raised")


def create_table(client: undb.Client) -> undb.Table:
    table = client.create_table(
        name="python-ranged",
        split_keys=["m"],
        literal_keys=True,
        store_cluster="default",
        ttl=timedelta(days=1),
        quota_bytes=2**30,
        changes=3600,
        if_not_exists=True,
        wait=120,
    )
    raised(undb.TableExistsError, lambda: client.create_table("python-ranged"))
    listed = next(listed for listed in client.list_tables() if listed.name == "python-ranged")
    assert listed == undb.TableInfo(
        name="python-ranged", id=listed.id, ordered=True, shards=2, replicas=3, ready=listed.ready, reason=listed.reason
    )
    return table


def transactions(client: undb.Client, table: undb.Table) -> None:
    tagged = client.table("python").tagged()

    def write(transaction: undb.Transaction) -> undb.Record | None:
        transaction.put(table=table, key="a", value="1", ttl=3600)
        transaction.write(table=table, mutation=undb.Increment("z", 2))
        transaction.delete(table=table, key="absent")
        transaction.put(tagged, "user:{42}:cart", "3")
        return transaction.get(table=table, key="a")

    def read(transaction: undb.Transaction) -> list[bytes | None]:
        found = transaction.get_many(table=tagged, keys=["user:{42}:cart", "absent"])
        found += transaction.scan(table=table, span=None, limit=10, reverse=True)
        return [record.value if record else None for record in found]

    record = client.transact(function=write, retry_for=60)
    assert record and record.has_value
    assert client.transact(read) == [b"3", None, b"2", b"1"]
    assert [record.has_value for record in table.scan(limit=1, keys_only=True)] == [False]
    assert issubclass(undb.ConflictError, undb.UnavailableError)


def locks(client: undb.Client, table: undb.Table) -> None:
    def fenced(transaction: undb.Transaction) -> None:
        transaction.fence(lock=lock)
        transaction.put(table, "x-fenced", "")

    lock: undb.Lock
    with table.lock(key="lock", timeout=60, ttl=600, label="first") as lock:
        assert lock.is_held and lock.key == undb.Key(b"lock", b"") and not lock.wait_lost(timeout=0)
        assert table.lock_holder(key="lock") == undb.LockHolder(id=lock.holder.id, label="first")
        assert table.try_lock(key="lock") is None
        client.transact(fenced)
    raised(undb.LockLostError, lambda: client.transact(fenced))
    second = table.try_lock("lock", ttl=600)
    assert second and second.token > lock.token
    second.release()

    election: undb.Election = table.election(key="election")
    leadership: undb.Leadership = election.campaign(timeout=60, ttl=600, label="leader")
    assert election.leader() == next(election.observe()) == leadership.holder
    leadership.resign()


async def asynchronous() -> None:
    async with undb.aio.Client(GATEWAY, timeout=60) as client:
        table = await (await client.create_table(name="python-hashed", hashed=True, shards=1, replicas=1)).tagged()
        assert "python-hashed" in [listed.name for listed in await client.list_tables()]

        async def work(transaction: undb.aio.Transaction) -> bool:
            transaction.fence(lock)
            transaction.put(table, "a", "1")
            found = await transaction.scan(table=table, span=undb.Span.within("a"), limit=1, reverse=False)
            return await transaction.get_many(table, keys=["a"]) == [await transaction.get(table, key="a")] == found

        lock: undb.aio.Lock
        async with await table.lock(key="lock", timeout=60, ttl=600) as lock:
            assert await table.lock_holder(key="lock") == lock.holder and await table.try_lock(key="lock") is None
            assert await client.transact(function=work, retry_for=60)
        await lock.wait_lost()
        await lock.release()

        election: undb.aio.Election = table.election(key="election")
        leadership: undb.aio.Leadership = await election.campaign(timeout=60, ttl=600)
        assert await election.leader() == await anext(election.observe()) == leadership.holder
        await leadership.resign()
        await client.delete_table(name="python-hashed", now=True)


def main() -> None:
    with undb.Client(GATEWAY, timeout=60) as client:
        table = create_table(client)
        transactions(client, table)
        locks(client, table)
        client.delete_table(name="python-ranged")
    asyncio.run(asynchronous())


if __name__ == "__main__":
    main()
