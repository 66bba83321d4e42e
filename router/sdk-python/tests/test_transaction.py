"""`transact` against a gateway in memory, whose commits have scripted outcomes."""

import asyncio
import itertools
from concurrent.futures import ThreadPoolExecutor

import grpc
import pytest

import undb
from undb._key_range import KeyRange
from undb._transaction import _TableReads
from undb.gateway.v1 import gateway_pb2 as pb

COMMITTED, CONFLICT, LOST = pb.CommitResponse.OUTCOME_COMMITTED, pb.CommitResponse.OUTCOME_CONFLICT, "lost"
OVERFLOW = pb.Error(code="OVERFLOW", kind=pb.Error.KIND_REJECTED)


class Gateway:
    """Its checks are the keys that were read. The last entry of `script` answers all further commits."""

    def __init__(self):
        self.records, self.script, self.commits = {b"a": b"1", b"c": b"3", b"e": b"5"}, [COMMITTED], []
        self.is_ordered = True
        unary, stream = grpc.unary_unary_rpc_method_handler, grpc.unary_stream_rpc_method_handler
        handlers = {
            "Describe": unary(lambda *_: pb.DescribeResponse(now_ms=5000, ordered=self.is_ordered).SerializeToString()),
            "MultiGet": unary(self.multi_get, pb.MultiGetRequest.FromString, pb.MultiGetResponse.SerializeToString),
            "Scan": stream(self.scan, pb.ScanRequest.FromString, pb.ScanResponse.SerializeToString),
            "Commit": unary(self.commit, pb.CommitRequest.FromString, pb.CommitResponse.SerializeToString),
        }
        service = grpc.method_handlers_generic_handler("undb.gateway.v1.Gateway", handlers)
        self.server = grpc.server(ThreadPoolExecutor(4), [service])
        self.address = f"127.0.0.1:{self.server.add_insecure_port('127.0.0.1:0')}"
        self.server.start()

    def record(self, key):
        return pb.Record(value=self.records[key], version=7) if key in self.records else None

    def multi_get(self, request, context):
        has_checks = request.options.with_checks
        results = [pb.GetResponse(record=self.record(k.key), check=k.key if has_checks else b"") for k in request.keys]
        return pb.MultiGetResponse(results=results)

    def scan(self, request, context):
        """The first page is empty, and each further one has one record."""
        keys, at = sorted(self.records, reverse=request.reverse), int(request.cursor or 0)
        entries = [pb.ScanResponse.Entry(key=key, record=self.record(key)) for key in keys[max(at - 1, 0) : at]]
        yield pb.ScanResponse(entries=entries, cursor=b"%d" % (at + 1) if at < len(keys) else b"", check=b"page%d" % at)

    def commit(self, request, context):
        self.commits.append(request)
        step = self.script.pop(0) if len(self.script) > 1 else self.script[0]
        if isinstance(step, int):
            return pb.CommitResponse(outcome=step, now_ms=5000)
        if step != LOST:
            context.set_trailing_metadata([("undb-error-bin", step.SerializeToString())])
        context.abort(grpc.StatusCode.UNAVAILABLE, "scripted")


@pytest.fixture
def gateway():
    gateway = Gateway()
    yield gateway
    gateway.server.stop(0)


@pytest.fixture
def client(gateway):
    with undb.Client(gateway.address) as client:
        yield client


def transfer(address, runs, error, timeout=None):
    def work(tx):
        runs.append(tx.get_many(client.table("t"), ["a", "b"]))
        tx.put(client.table("t"), "b", "1")
        if error and len(runs) == 1:
            raise error
        return len(runs)

    with undb.Client(address) as client:
        return client.transact(work, retry_for=timeout)


def transfer_async(address, runs, error, timeout=None):
    async def work(tx):
        runs.append(await tx.get_many(client.table("t"), ["a", "b"]))
        tx.put(client.table("t"), "b", "1")
        if error and len(runs) == 1:
            raise error
        return len(runs)

    async def run():
        async with client:
            return await client.transact(work, retry_for=timeout)

    client = undb.aio.Client(address)
    return asyncio.run(run())


@pytest.mark.parametrize("call", [transfer, transfer_async])
@pytest.mark.parametrize(
    ("script", "raised", "expected", "runs", "writes"),
    [
        ([CONFLICT, CONFLICT, COMMITTED], None, None, 3, [1, 1, 1]),
        ([LOST, COMMITTED], None, None, 1, [1, 1]),
        ([LOST, OVERFLOW], None, undb.AmbiguousError, 1, [1, 1]),
        ([0], None, undb.AmbiguousError, 1, [1]),
        ([OVERFLOW, COMMITTED], None, undb.IntegerOverflowError, 1, [1, 0]),
        ([OVERFLOW, CONFLICT, COMMITTED], None, None, 2, [1, 0, 1]),
        ([COMMITTED], KeyError(), KeyError, 1, [0]),
        ([CONFLICT, COMMITTED], KeyError(), None, 2, [0, 1]),
        ([CONFLICT], undb.AmbiguousError("AMBIGUOUS", "of another write"), undb.AmbiguousError, 1, []),
    ],
)
def test_the_function_runs_again_only_after_a_conflict(gateway, call, script, raised, expected, runs, writes):
    gateway.script, seen = list(script), []
    if expected is None:
        assert call(gateway.address, seen, raised) == runs
    else:
        with pytest.raises(expected):
            call(gateway.address, seen, raised)
    assert (len(seen), [len(commit.writes) for commit in gateway.commits]) == (runs, writes)
    assert all(commit.checks == [b"a", b"b"] for commit in gateway.commits)
    sent = [commit for commit in gateway.commits if commit.writes]
    assert len({commit.began_ms for commit in sent}) <= 1 and all(0 < commit.began_ms < 65_000 for commit in sent)
    assert len({commit.idempotency_key.SerializeToString() for commit in sent}) == runs - (raised is not None)


@pytest.mark.parametrize("call", [transfer, transfer_async])
def test_endless_conflicts_end_with_a_clear_error(gateway, call):
    gateway.script = [CONFLICT]
    with pytest.raises(undb.ConflictError, match="changed nothing"):
        call(gateway.address, [], None, timeout=0.05)


def values(records):
    return [record and record.key.hash + record.value for record in records]


def test_gets_see_the_transactions_writes_and_check_only_what_they_needed(gateway, client):
    table = client.table("t")

    def work(tx):
        tx.put(table, "b", "2", ttl=60)
        tx.delete(table, "c")
        for mutation in (undb.Increment("a", 4), undb.Increment("b"), undb.Increment("c", initial=8)):
            tx.write(table, mutation)
        assert tx.get(table, "b").expires_at is not None
        tx.write(table, undb.Persist("b"))
        tx.write(table, undb.Expire("x", 60))
        assert (tx.get(table, "b").expires_at, tx.get(table, "a").version) == (None, 0)
        return values(tx.get_many(table, ["a", "b", "c", "x", "a"]))

    assert client.transact(work) == [b"a5", b"b3", b"c9", None, b"a5"]
    assert (gateway.commits[0].checks, len(gateway.commits[0].writes)) == ([b"a", b"x"], 7)


@pytest.mark.parametrize(
    ("is_ordered", "limit", "reverse", "expected", "pages"),
    [
        (True, 1, False, [b"b2"], 3),
        (True, 2, False, [b"b2", b"c3"], 3),
        (True, 9, False, [b"b2", b"c3", b"e5", b"z9"], 4),
        (True, 2, True, [b"z9", b"e5"], 2),
        (False, 3, False, [b"c3", b"e5", b"b2"], 4),
    ],
)
def test_a_scan_merges_the_transactions_writes_and_checks_every_page(
    gateway, client, is_ordered, limit, reverse, expected, pages
):
    table, gateway.is_ordered = client.table("t"), is_ordered

    def work(tx):
        tx.put(table, "z", "9")
        tx.put(table, "b", "2")
        tx.delete(table, "a")
        tx.put(client.table("other"), "a", "0")
        return values(tx.scan(table, limit=limit, reverse=reverse))

    assert client.transact(work) == expected
    assert gateway.commits[0].checks == [b"page%d" % page for page in range(pages)]


@pytest.mark.parametrize(
    ("span", "expected"),
    [
        (undb.Span.prefix("k"), "0123"),
        (undb.Span.between(("k", "b"), "l"), "123"),
        (undb.Span.between("kk"), "34"),
        (undb.Span.within("k", "b"), "1"),
        (undb.Span.sort_between("k", "a", "c"), "01"),
        (undb.Span.sort_between("k", "b"), "12"),
    ],
)
def test_a_scan_returns_only_the_writes_within_its_span(gateway, client, span, expected):
    table, gateway.records = client.table("t"), {}

    def work(tx):
        for index, key in enumerate([("k", "a"), ("k", "b"), ("k", "c"), "kk", "l"]):
            tx.put(table, key, str(index))
        return b"".join(record.value for record in tx.scan(table, span, limit=9)).decode()

    assert client.transact(work) == expected


def test_reads_are_validated_unless_they_are_of_one_key(gateway, client):
    table, gateway.records = client.table("t"), {}
    client.transact(lambda tx: (tx.get(table, "a"), tx.get(table, "a")))
    client.transact(lambda tx: tx.scan(table, limit=1))
    assert [commit.checks for commit in gateway.commits] == [[b"page0"]]


def test_a_mistake_commits_nothing(gateway, client):
    async def forgotten(tx):
        pass

    table = client.table("t")
    ended = client.transact(lambda tx: tx)
    for mistake, error in [
        (lambda tx: tx.write(table, undb.Delete("a", if_exists=True)), undb.InvalidArgumentError),
        (lambda tx: tx.scan(table, limit=0), undb.InvalidArgumentError),
        (lambda tx: tx.delete("t", "a"), undb.InvalidArgumentError),
        (lambda tx: ended.delete(table, "a"), undb.ClosedError),
        (forgotten, TypeError),
    ]:
        with pytest.raises(error):
            client.transact(mistake)
    assert not gateway.commits


@pytest.mark.parametrize("limit", [2, 9])
def test_a_scan_of_a_whole_hash_table_is_repeatable(gateway: Gateway, client: undb.Client, limit: int) -> None:
    table, gateway.is_ordered = client.table("t"), False

    def work(tx: undb.Transaction) -> None:
        scanned = tx.scan(table, limit=limit)
        gateway.records = {b"b": b"2", b"c": b"changed"}
        assert tx.scan(table, limit=limit) == scanned
        assert tx.scan(table, limit=1) == scanned[:1]
        assert values(tx.get_many(table, ["a", "c"])) == values(scanned[:2]) == [b"a1", b"c3"]
        # Without the table's order, only a complete scan shows that a key was absent.
        assert values([tx.get(table, "b")]) == [b"b2" if limit == 2 else None]

    client.transact(work)


def test_a_key_is_known_exactly_if_a_scan_has_passed_it() -> None:
    keys = [undb.Key(bytes([n])) for n in range(4)]
    ranges = [KeyRange(start, end) for start in keys for end in (*keys, None)]
    for scans in itertools.product(ranges, repeat=3):
        reads = _TableReads()
        for passed in scans:
            reads.note_passed(passed)
        assert list(map(reads.knows, keys)) == [any(passed.has(key) for passed in scans) for key in keys]
