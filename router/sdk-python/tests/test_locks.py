"""Locks whose writes get no answer. The conformance suite covers their ordinary use with a real cluster."""

import asyncio
import time
from collections.abc import Callable

import pytest

import undb
from undb._operations import BaseTable
from undb._retry import Operation


class Store:
    """Stands in for the reads and writes of one record."""

    def __init__(self) -> None:
        self.record: undb.Record | None = None
        self.version = 0
        self.after_write: list[Exception | float | None] = []
        """For the next writes, an error or a pause that follows their effect."""

    def get(self, key: undb.Key, no_value: bool) -> Operation[undb.Record | None]:
        yield 0.0
        return self.record

    def write(self, mutation: undb.Mutation) -> Operation[undb.Result]:
        message, self.version = mutation.message, self.version + 1
        holds = message.condition.value == (self.record.value if self.record else b"")
        if holds and not message.HasField("set_expiry"):
            value = message.put.value
            self.record = undb.Record(mutation.key, value, self.version, None, 0, len(value)) if value else None
        fault = self.after_write.pop(0) if self.after_write else None
        if isinstance(fault, Exception):
            raise fault
        yield fault or 0.0
        if not holds:
            raise undb.ConditionFailedError("CONDITION_FAILED", "")
        return undb.Result(self.version, True, 0, None)


@pytest.fixture
def store(monkeypatch: pytest.MonkeyPatch) -> Store:
    store = Store()
    monkeypatch.setattr(BaseTable, "_get", store.get)
    monkeypatch.setattr(BaseTable, "_write", store.write)
    return store


async def until(holds: Callable[[], object]) -> None:
    deadline = time.monotonic() + 60
    while not holds():
        assert time.monotonic() < deadline
        await asyncio.sleep(0.001)


def test_ambiguous_writes_are_resolved(store: Store) -> None:
    ambiguous = undb.AmbiguousError("AMBIGUOUS", "")
    store.after_write = [ambiguous, None, ambiguous]
    lock = undb.Client().table("default").try_lock("job", ttl=3600, label="me")
    assert lock and store.record and store.record.version == lock.token
    assert store.record.value.decode() == f"undb-lock/1 {lock.holder.id} me" and lock.holder.id.endswith("-2")
    lock.release()
    assert store.record is None and not lock.is_held


def test_a_cancelled_acquisition_leaves_no_record(store: Store) -> None:
    async def cancel() -> None:
        store.after_write = [3600.0]
        waiting = asyncio.create_task(undb.aio.Client().table("default").lock("job", ttl=3600))
        await until(lambda: store.record)
        waiting.cancel()
        await until(lambda: store.record is None)
        assert waiting.cancelled()

    asyncio.run(cancel())


def test_a_holder_that_cannot_renew_gives_up_and_its_block_fails(store: Store) -> None:
    with pytest.raises(undb.LockLostError), undb.Client().table("default").lock("job", ttl=1) as lock:
        store.after_write = [undb.UnavailableError("UNAVAILABLE", "")] * 1000
        assert lock.wait_lost(60) and not lock.is_held
