"""The Python client of UNDB. `undb.aio` has the same API for asyncio.

>>> import undb
>>> table = undb.Client("127.0.0.1:7384").table("default")
>>> result = table.put("greeting", "hello")
>>> table.get("greeting").value
b'hello'
"""

from undb import aio
from undb._catalog import TableInfo
from undb._client import Client, Snapshot, Table, Transaction, Watcher
from undb._errors import (
    AmbiguousError,
    ClosedError,
    ConditionFailedError,
    ConflictError,
    CursorExpiredError,
    FullError,
    IntegerOverflowError,
    InvalidArgumentError,
    LockLostError,
    NotAnIntegerError,
    NotPrimaryError,
    NotSupportedError,
    PartialWriteError,
    PermissionDeniedError,
    QuotaExceededError,
    SnapshotExpiredError,
    TableExistsError,
    TableNotFoundError,
    TooLargeError,
    UnauthenticatedError,
    UnavailableError,
    UndbError,
    WrongKindError,
)
from undb._locks import LockHolder
from undb._mutations import Check, Delete, Expire, Increment, Mutation, Persist, Put
from undb._sync_locks import Election, Leadership, Lock
from undb._types import Event, Key, KeyLike, Page, Record, Result, Span

__all__ = [
    "AmbiguousError",
    "Check",
    "Client",
    "ClosedError",
    "ConditionFailedError",
    "ConflictError",
    "CursorExpiredError",
    "Delete",
    "Election",
    "Event",
    "Expire",
    "FullError",
    "Increment",
    "IntegerOverflowError",
    "InvalidArgumentError",
    "Key",
    "KeyLike",
    "Leadership",
    "Lock",
    "LockHolder",
    "LockLostError",
    "Mutation",
    "NotAnIntegerError",
    "NotPrimaryError",
    "NotSupportedError",
    "Page",
    "PartialWriteError",
    "PermissionDeniedError",
    "Persist",
    "Put",
    "QuotaExceededError",
    "Record",
    "Result",
    "Snapshot",
    "SnapshotExpiredError",
    "Span",
    "Table",
    "TableExistsError",
    "TableInfo",
    "TableNotFoundError",
    "TooLargeError",
    "Transaction",
    "UnauthenticatedError",
    "UnavailableError",
    "UndbError",
    "Watcher",
    "WrongKindError",
    "aio",
]
