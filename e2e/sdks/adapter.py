"""Runs the requests of the conformance suite through the Python client: adapter.py sync|asyncio CONFIG."""

import asyncio
import inspect
import json
import sys
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from datetime import UTC, datetime, timedelta
from functools import partial
from types import SimpleNamespace

import undb

EPOCH = datetime(1970, 1, 1, tzinfo=UTC)
ERRORS = {
    undb.AmbiguousError: "AMBIGUOUS",
    undb.ConditionFailedError: "CONDITION_FAILED",
    undb.CursorExpiredError: "CURSOR_EXPIRED",
    undb.IntegerOverflowError: "OVERFLOW",
    undb.InvalidArgumentError: "INVALID_ARGUMENT",
    undb.LockLostError: "LOCK_LOST",
    undb.NotAnIntegerError: "NOT_AN_INTEGER",
    undb.NotSupportedError: "NOT_SUPPORTED",
    undb.PermissionDeniedError: "PERMISSION_DENIED",
    undb.SnapshotExpiredError: "SNAPSHOT_EXPIRED",
    undb.TableExistsError: "ALREADY_EXISTS",
    undb.TableNotFoundError: "TABLE_NOT_FOUND",
    undb.TooLargeError: "TOO_LARGE",
    undb.UnauthenticatedError: "UNAUTHENTICATED",
    undb.UnavailableError: "UNAVAILABLE",
    undb.WrongKindError: "WRONG_KIND",
}


def data(text):
    return None if text is None else text.encode("latin-1")


def text(data):
    return None if data is None else data.decode("latin-1")


def key(written):
    return data(written) if isinstance(written, str) else tuple(map(data, written))


def time(ms):
    return None if ms is None else EPOCH + timedelta(milliseconds=ms)


def ms(time):
    return None if time is None else (time - EPOCH) // timedelta(milliseconds=1)


def span(request):
    for name, bounds in request.get("span", {}).items():
        return getattr(undb.Span, name)(*map(key, [bounds] if name == "prefix" else bounds))
    return undb.Span.all()


def mutation(m):
    options = {
        name: m[name] for name in ("if_exists", "if_version", "return_previous", "initial", "keep_ttl") if name in m
    }
    if "if_value" in m:
        options["if_value"] = data(m["if_value"])
    ttl, repeat = m.get("ttl_ms") and m["ttl_ms"] / 1000, m.get("repeat", 1)
    match m["op"]:
        case "put":
            return undb.Put(
                key(m["key"]), data(m["value"]) * repeat, ttl=ttl, expire_at=time(m.get("expire_at_ms")), **options
            )
        case "increment":
            return undb.Increment(key(m["key"]), m["by"], ttl=ttl, **options)
        case "expire":
            return undb.Expire(key(m["key"]), ttl or time(m["expire_at_ms"]), **options)
        case op:
            return getattr(undb, op.title())(key(m["key"]) * repeat, **options)


def record(r):
    if r is None:
        return None
    shown = {"key": list(map(text, r.key)), "value": text(r.value[:100]), "length": len(r.value), "size": r.size}
    return shown | {"version": r.version, "expire_at_ms": ms(r.expires_at) or 0}


def outcome(o):
    if isinstance(o, undb.Result):
        return {"version": o.version, "existed": o.existed, "number": o.number, "previous": record(o.previous)}
    failed = {"error": ERRORS.get(type(o), "OTHER"), "message": repr(o)}
    if isinstance(o, undb.ConditionFailedError):
        failed |= {"index": o.index, "current": record(o.current)}
    return failed


def holder(h):
    return {"holder": h and {"id": h.id, "label": h.label}}


def in_snapshot(snapshot: undb.Snapshot | undb.aio.Snapshot, table: undb.Table | undb.aio.Table) -> SimpleNamespace:
    """Returns the reads of a snapshot with the signatures of a table's reads."""
    names = ("get", "meta", "get_many", "scan_pages")
    return SimpleNamespace(**{name: partial(getattr(snapshot, name), table) for name in names})


class Adapter:
    def __init__(self, api, config):
        self.is_async = api == "asyncio"
        client = undb.aio.Client if self.is_async else undb.Client
        options = {"token": config["token"], "ca_file": config["ca_file"], "timeout": config["timeout_ms"] / 1000}
        self.client = client(config["gateways"], **options)
        self.watchers, self.locks, self.observers, self.snapshots = {}, {}, {}, {}

    async def call(self, function, *args, **keywords):
        if inspect.iscoroutinefunction(function):
            return await function(*args, **keywords)
        return await asyncio.to_thread(function, *args, **keywords)

    async def scan(self, table, r):
        options = {name: r[name] for name in ("reverse", "keys_only", "page_size", "limit") if name in r}
        pages = table.scan_pages(span(r), cursor=data(r.get("cursor")), **options)
        records, left = [], r.get("pages", -1)
        while True:
            page = await (anext(pages) if self.is_async else self.call(next, pages))
            records, left = records + page.records, left - 1
            if page.cursor is None or left == 0 or len(records) == r.get("limit"):
                return {"records": list(map(record, records)), "cursor": text(page.cursor)}

    async def next(self, r):
        watcher = self.watchers[r["name"]]
        events = [] if r.get("count") else await self.call(watcher.next_batch)
        while len(events) < r.get("count", 0):
            events.append(await (anext(watcher) if self.is_async else self.call(next, watcher)))
        shown = [record(event.record) | {"type": event.type, "coalesced": event.coalesced} for event in events]
        return {"events": shown, "cursor": watcher.cursor, "watermark_ms": ms(watcher.watermark)}

    async def transact(self, table, r):
        response = {"runs": 0}

        def start(tx, step):
            used = self.client.table(step.get("table", r["table"]))
            match step["op"]:
                case "intrude":
                    return table.batch(map(mutation, step["mutations"])) if response["runs"] == 0 else None
                case "fence":
                    return tx.fence(self.locks[step["name"]])
                case "get_many":
                    return tx.get_many(used, map(key, step["keys"]))
                case "scan":
                    return tx.scan(used, span(step), limit=step["limit"], reverse=step.get("reverse", False))
            for m in step["mutations"]:
                tx.write(used, mutation(m))
            return None

        def conclude(results):
            response["runs"] += 1
            steps = zip(r["steps"], results, strict=True)
            response["reads"] = [
                list(map(record, found)) for step, found in steps if step["op"] in ("get_many", "scan")
            ]
            response.setdefault("first_reads", response["reads"])
            return table.batch(map(mutation, r["intruder"])) if response["runs"] == 1 and "intruder" in r else None

        def work(tx):
            conclude([start(tx, step) for step in r["steps"]])

        async def work_async(tx):
            results = [await read if (read := start(tx, step)) else None for step in r["steps"]]
            if intrusion := conclude(results):
                await intrusion

        await self.call(self.client.transact, work_async if self.is_async else work)
        return response

    async def read_snapshot(self, table: undb.Table | undb.aio.Table, r: dict) -> dict:
        snapshot = await self.call(self.client.snapshot, table)
        try:
            return {"records": [record(await self.call(snapshot.get, table, key(one))) for one in r["keys"]]}
        finally:
            with suppress(undb.UndbError):
                await self.call(snapshot.close)

    async def acquire(self, table, r):
        options = {name: r[field] / 1000 for name, field in (("ttl", "ttl_ms"), ("timeout", "wait_ms")) if field in r}
        options["label"] = r.get("label", "")
        if r["op"] == "campaign":
            lock = await self.call(table.election(key(r["key"])).campaign, **options)
        else:
            lock = await self.call(getattr(table, r["op"]), key(r["key"]), **options)
        self.locks[r["name"]] = lock
        return {"token": lock.token, "holder_id": lock.holder.id} if lock else {}

    async def abandon(self, table: undb.aio.Table, r: dict) -> None:
        for us in r["after_us"]:
            waiting = asyncio.create_task(table.lock((r["key"], str(us)), ttl=r["ttl_ms"] / 1000))
            asyncio.get_running_loop().call_later(us / 1e6, waiting.cancel)
            with suppress(asyncio.CancelledError):
                await (await waiting).release()

    async def observe(self, table, r):
        if r["name"] not in self.observers:
            self.observers[r["name"]] = table.election(key(r["key"])).observe()
        observer = self.observers[r["name"]]
        return holder(await (anext(observer) if self.is_async else self.call(next, observer)))

    async def list_tables(self, r):
        tables = {table.name: table for table in await self.call(self.client.list_tables)}
        found = tables.get(r["table"])
        shown = found and {name: getattr(found, name) for name in ("id", "ordered", "shards", "replicas")}
        return {"names": list(tables), "table": shown}

    async def run(self, r):
        table = self.client.table(r["table"])
        if "stale_ms" in r:
            table = table.stale("any" if r["stale_ms"] < 0 else r["stale_ms"] / 1000)
        if "snapshot" in r:
            table = in_snapshot(self.snapshots[r["snapshot"]], table)
        match r["op"]:
            case "get":
                return {"record": record(await self.call(table.meta if r.get("meta") else table.get, key(r["key"])))}
            case "get_many":
                return {"records": list(map(record, await self.call(table.get_many, map(key, r["keys"]))))}
            case "write":
                return {"results": list(map(outcome, await self.call(table.batch, map(mutation, r["mutations"]))))}
            case "write_many":
                try:
                    outcomes = await self.call(table.write_many, map(mutation, r["mutations"]))
                except undb.PartialWriteError as failed:
                    outcomes = failed.outcomes
                return {"results": list(map(outcome, outcomes))}
            case "delete_range":
                return {"deleted": await self.call(table.delete_range, span(r))}
            case "delete_prefix":
                return {"deleted": await self.call(table.delete_prefix, key(r["key"]))}
            case "scan":
                return await self.scan(table, r)
            case "transact":
                return await self.transact(table, r)
            case "snapshot":
                others = map(self.client.table, r.get("with", []))
                self.snapshots[r["name"]] = await self.call(self.client.snapshot, table, *others)
            case "close_snapshot":
                await self.call(self.snapshots[r["name"]].close)
            case "read_snapshot":
                return await self.read_snapshot(table, r)
            case "watch":
                start = {
                    "from_start": r.get("from_start", False),
                    "since": time(r.get("from_ms")),
                    "cursor": r.get("cursor"),
                }
                self.watchers[r["name"]] = await self.call(table.watch, span(r), **start)
                return {"cursor": self.watchers[r["name"]].cursor}
            case "next":
                return await self.next(r)
            case "lock" | "try_lock" | "campaign":
                return await self.acquire(table, r)
            case "abandon":
                await self.abandon(table, r)
            case "release" | "resign":
                await self.call(getattr(self.locks[r["name"]], r["op"]))
            case "held":
                return {"held": self.locks[r["name"]].is_held}
            case "await_loss":
                await self.call(self.locks[r["name"]].wait_lost)
            case "holder":
                return holder(await self.call(table.lock_holder, key(r["key"])))
            case "leader":
                return holder(await self.call(table.election(key(r["key"])).leader))
            case "observe":
                return await self.observe(table, r)
            case "create_table":
                options = {
                    name: r[name] for name in ("shards", "replicas", "if_not_exists", "literal_keys") if name in r
                }
                await self.call(self.client.create_table, r["table"], ttl=r.get("ttl_ms", 0) / 1000, **options)
            case "list_tables":
                return await self.list_tables(r)
            case "delete_table":
                await self.call(self.client.delete_table, r["table"], now=r.get("now", False))
            case unknown:
                raise ValueError(f"unknown op {unknown!r}")
        return {}

    async def answer(self, request):
        try:
            response = await self.run(request)
        except Exception as error:
            response = outcome(error)
        print(json.dumps(response | {"id": request["id"]}), flush=True)


async def main():
    asyncio.get_running_loop().set_default_executor(ThreadPoolExecutor(32))
    adapter = Adapter(sys.argv[1], json.loads(sys.argv[2]))
    async with asyncio.TaskGroup() as running:
        while line := await asyncio.to_thread(sys.stdin.readline):
            running.create_task(adapter.answer(json.loads(line)))


asyncio.run(main())
