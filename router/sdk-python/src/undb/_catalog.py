"""Creating, listing and deleting tables, without I/O. Each call consists of steps that are safe to repeat."""

import time
import uuid
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Any, TypedDict

from google.protobuf.message import Message

from undb import _errors as errors
from undb._gateways import Gateways, check_timeout
from undb._mutations import Duration, to_ms
from undb._retry import Operation, repeatable
from undb.gateway.v1 import gateway_pb2 as pb

_READY_WITHIN = 60.0
_READY_POLL = 0.1


class TableOptions(TypedDict, total=False):
    """The keywords of a new table. By default, it is a range table with one shard and three replicas."""

    hashed: bool
    """Spreads the keys by their hash instead of keeping them in order."""
    shards: int
    """Makes it a hash table that begins with this many shards. The default is 1."""
    split_keys: Sequence[str]
    """The keys at which the shards of a range table begin, in ascending order."""
    literal_keys: bool
    """Stores keys with a hash tag under their names even before an upgrade from version 0.1.2 is finalized."""
    replicas: int
    """The replicas of each shard: 1, 3, 5 or 7."""
    store_cluster: str
    ttl: Duration
    """Applies to records that set none. It must be whole seconds."""
    quota_bytes: int
    """The size at which writes are rejected."""
    changes: Duration
    """Records the table's changes, and keeps them for this long, which must be at least an hour."""
    if_not_exists: bool
    """Accepts an existing table, whatever its settings are, unless it lacks the requested `literal_keys`."""
    wait: float
    """The seconds to wait until the table is ready. The default is 60."""


@dataclass(frozen=True, slots=True)
class TableInfo:
    """The properties and the state of a table."""

    name: str
    id: int
    """A table that is created again under the same name has another id."""
    ordered: bool
    """True for range partitioning, and False for hash partitioning."""
    shards: int
    replicas: int
    ready: bool
    """All its shards serve requests."""
    reason: str
    """Why it is not ready, or another problem."""


def _seconds(duration: Duration, what: str) -> int:
    seconds, rest = divmod(to_ms(duration, what), 1000)
    if rest:
        raise errors.invalid(f"{what} must be a whole number of seconds")
    return seconds


def _settings(options: TableOptions) -> pb.TableSettings:
    if unknown := options.keys() - TableOptions.__optional_keys__:
        raise TypeError(f"create_table got an unexpected keyword argument {min(unknown)!r}")
    if isinstance(options.get("split_keys"), str | bytes):
        raise TypeError("split_keys must be a list of keys, not a single key")
    for name in "shards", "replicas", "quota_bytes":
        if isinstance(count := options.get(name), int) and not 0 < count < 2 ** (63 if name == "quota_bytes" else 32):
            raise errors.invalid(f"{name} is out of range: {count}")
    return pb.TableSettings(
        hashed=options.get("hashed", False),
        shards=options.get("shards"),
        split_keys=options.get("split_keys"),
        literal_keys=options.get("literal_keys", False),
        replicas=options.get("replicas"),
        store_cluster=options.get("store_cluster"),
        ttl_seconds=_seconds(options.get("ttl", 0), "ttl"),
        quota_bytes=options.get("quota_bytes"),
        change_retention_seconds=_seconds(options["changes"], "changes") if "changes" in options else None,
    )


def list_tables(gateways: Gateways, name: str = "") -> Operation[list[TableInfo]]:
    response = yield from repeatable(gateways, gateways.timeout, "ListTables", pb.ListTablesRequest(table=name))
    return [TableInfo(t.name, t.id, t.ordered, t.shards, t.replicas, t.ready, t.reason) for t in response.tables]


def _find(gateways: Gateways, name: str) -> Operation[TableInfo]:
    if not name:
        raise errors.invalid("the table name must not be empty")
    if not (found := (yield from list_tables(gateways, name))):
        raise errors.TableNotFoundError("TABLE_NOT_FOUND", f"table {name!r} does not exist")
    return found[0]


def _change(gateways: Gateways, method: str, request: Message) -> Operation[Any]:
    try:
        return (yield from repeatable(gateways, gateways.timeout, method, request))
    except errors.UnavailableError as error:
        message = f"the change may have been made; list the tables to find out ({error.message})"
        raise errors.AmbiguousError("AMBIGUOUS", message) from None


def create_table(gateways: Gateways, name: str, options: TableOptions) -> Operation[None]:
    request = pb.CreateTableRequest(table=name, settings=_settings(options), creation_id=uuid.uuid4().hex)
    wait = check_timeout(options.get("wait", _READY_WITHIN))
    try:
        yield from _find(gateways, name)
        is_created = False
    except errors.TableNotFoundError:
        is_created = (yield from _change(gateways, "CreateTable", request)).created
    if not is_created and not options.get("if_not_exists"):
        message = f"table {name!r} exists, and was not changed; pass if_not_exists=True, or change it with `undb set`"
        raise errors.TableExistsError("ALREADY_EXISTS", message)
    deadline = time.monotonic() + wait
    while reason := (yield from _why_unusable(gateways, name)):
        if time.monotonic() >= deadline:
            message = f"table {name!r} exists, but is not ready yet: {reason}"
            raise errors.UnavailableError("DEADLINE_EXCEEDED", f"{message}; `undb describe table {name}` shows more")
        yield _READY_POLL
    if options.get("literal_keys") and not is_created:
        described = yield from repeatable(gateways, gateways.timeout, "Describe", pb.DescribeRequest(table=name))
        if described.hash_tags:
            message = f"table {name!r} exists without literal keys, and its naming cannot be changed"
            raise errors.TableExistsError("ALREADY_EXISTS", f"{message}; create a table with another name")


def _why_unusable(gateways: Gateways, name: str) -> Operation[str | None]:
    try:
        if not (info := (yield from _find(gateways, name))).ready:
            return info.reason or "its shards are being configured"
        try:
            described = yield from repeatable(gateways, gateways.timeout, "Describe", pb.DescribeRequest(table=name))
            # The proxy can still have the route of a deleted table with the same name.
            if described.table_id == info.id:
                return None
        except errors.TableNotFoundError:
            pass
    except errors.UnavailableError as error:
        return error.message
    return "its route has not arrived"


def delete_table(gateways: Gateways, name: str, now: bool) -> Operation[None]:
    if not isinstance(now, bool):
        raise TypeError("now must be True or False")
    table_id = (yield from _find(gateways, name)).id
    yield from _change(gateways, "DeleteTable", pb.DeleteTableRequest(table=name, table_id=table_id, now=now))
