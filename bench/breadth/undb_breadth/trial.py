"""Defines a row, and the keys and connections with which it runs on one server."""

import random
from collections.abc import Callable, Iterable
from contextlib import ExitStack, closing
from dataclasses import KW_ONLY, dataclass
from http.client import HTTPConnection
from itertools import batched
from typing import Literal

from undb_breadth.resp import Command, Reply, Resp
from undb_breadth.servers import TIMEOUT_S, Kvrocks, Neo4j, Redis, Server, Undb

type Step[T = object] = Callable[[Trial], T]
type Peer = type[Kvrocks | Redis | Neo4j]
type Records = list[list[object]]


@dataclass(frozen=True)
class Row:
    name: str
    n: int
    run: Step
    """The step that is timed."""
    fill: Step | None = None
    """Prepares the data."""
    check: Step | None = None
    """Reads what was written. A row with a check is filled for each try, and any other row is filled once."""
    _: KW_ONLY
    work: int = 10
    table: Literal["one", "eight", "wide", "own"] = "eight"
    """A shared table, or "own" for a new table with the default settings. Each graph gets a new hash table."""
    peer: Peer = Kvrocks
    peer_run: Step | None = None
    """The nearest equivalent of `run`, for a peer that lacks the protocol."""


class Trial:
    """One row at one size on one server. With the same seed, all servers get the same keys and random numbers."""

    subscriber: Resp
    clients: list[Resp]

    def __init__(self, server: Server, row: Row, n: int, seed: str, stack: ExitStack) -> None:
        self.server, self.n, self.stack, self.random = server, n, stack, random.Random(seed)
        self.prefix = f"{self.random.getrandbits(32):08x}:"
        self.keys = [self.key(number) for number in range(n)]
        self.big = self.key("big")
        self.table_name = ""
        match server:
            case Neo4j():
                self.session = stack.enter_context(server.driver.session(database="neo4j"))
                self.cypher("MATCH (n) DETACH DELETE n")
            case Undb() if row.peer is Neo4j:
                self.session = stack.enter_context(server.driver.session(database=server.new_table(hashed=True)))
            case Undb():
                self.table_name = server.new_table() if row.table == "own" else row.table
                self.redis, self.table = self.connect(), server.client.table(self.table_name)
                self.web = HTTPConnection("127.0.0.1", server.ports["http"], timeout=TIMEOUT_S)
                stack.callback(self.web.close)
            case Redis():
                self.redis = self.connect()
                self.redis("FLUSHALL")
            case _:
                self.redis = self.connect()

    def key(self, name: str | int) -> str:
        return f"{self.prefix}{name}"

    def picks(self, count: int) -> list[int]:
        """Returns random numbers below n."""
        return [self.random.randrange(self.n) for _ in range(count)]

    def connect(self) -> Resp:
        connection = self.stack.enter_context(closing(Resp(self.server.port, TIMEOUT_S)))
        if self.table_name:
            connection("SELECT", self.table_name)
        return connection

    def calls(self, commands: Iterable[Command]) -> list[Reply]:
        """Sends each command after the reply to the previous command."""
        return self.pipelines(commands, 1)

    def pipelines(self, commands: Iterable[Command], depth: int = 100) -> list[Reply]:
        replies = []
        for batch in batched(commands, depth, strict=False):
            self.redis.send(batch)
            replies += [self.redis.reply() for _ in batch]
        return replies

    def transactions(self, commands: Iterable[Command], depth: int = 100) -> list[Reply]:
        wrapped = ([("MULTI",), *batch, ("EXEC",)] for batch in batched(commands, depth, strict=False))
        return [reply for batch in wrapped for reply in self.pipelines(batch, len(batch))[-1]]

    def concurrently(self, commands: Iterable[Command], depth: int = 1) -> list[Reply]:
        """Sends `depth` commands on each connection of `self.clients` before it reads any reply."""
        replies = []
        for batches in batched(batched(commands, depth, strict=False), len(self.clients), strict=False):
            pending = list(zip(self.clients, batches, strict=False))
            for client, batch in pending:
                client.send(batch)
            replies += [client.reply() for client, batch in pending for _ in batch]
        return replies

    def http(self, method: str, path: str, body: bytes | None = None) -> bytes:
        self.web.request(method, f"/v1/tables/{self.table_name}/{path}", body)
        response = self.web.getresponse()
        answer = response.read()
        if response.status >= 300:
            raise RuntimeError(f"HTTP {response.status}: {answer!r}")
        return answer

    def cypher(self, text: str, **parameters: object) -> Records:
        records: Records = self.session.run(text, parameters).values()
        return records

    def unwind(self, text: str, rows: Iterable[object], batch: int = 100) -> list[Records]:
        parts = batched(rows, batch, strict=False)
        return [self.cypher(f"UNWIND $rows AS row {text}", rows=list(part)) for part in parts]

    def schema(self, *statements: str) -> None:
        for statement in statements:
            self.cypher(statement)
        if isinstance(self.server, Neo4j):
            self.cypher("CALL db.awaitIndexes()")
