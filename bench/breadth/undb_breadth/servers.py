"""Starts UNDB and its peers, and reads the resource use of their processes."""

import itertools
import os
import socket
import subprocess
import sys
import tempfile
import time
from abc import ABC, abstractmethod
from collections.abc import Iterator
from contextlib import ExitStack
from functools import cached_property
from pathlib import Path
from typing import override

lazy import neo4j  # type: ignore[import-not-found, unused-ignore]

import undb

TIMEOUT_S = 120
DEFAULT_SHARDS = 8
CALM_WINDOW_S, CALM_SHARE, CALM_WAIT_MAX_S = 0.015, 0.05, 0.3
JAVA_WARM_UP_STATEMENTS = 2000

type Arguments = list[str | int | Path]


def ports() -> Iterator[int]:
    if first := os.environ.get("UNDB_PORT"):
        yield from itertools.count(int(first))
    used = set()
    while True:
        with socket.create_server(("127.0.0.1", 0)) as listener:
            port = listener.getsockname()[1]
        if port not in used:
            used.add(port)
            yield port


PORTS = ports()


class Server(ABC):
    """A server's process, which is ready after construction and ends with `stack`."""

    tries_min = 1

    def __init__(self, stack: ExitStack) -> None:
        self.stack = stack
        self.port = next(PORTS)
        self.idle_share = 0.0
        self.compilers: list[Path] = []
        self.dir = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="breadth-")))
        with open(self.dir / "log", "w") as log:
            self.process = subprocess.Popen(list(map(str, self.command())), cwd=self.dir, stdout=log, stderr=log)
        stack.callback(self.process.wait)
        stack.callback(self.process.kill)
        while not self.is_ready():
            if self.process.poll() is not None:
                sys.exit(f"{self.command()[0]} did not start: {(self.dir / 'log').read_text()[-2000:]}")
            time.sleep(0.1)

    @abstractmethod
    def command(self) -> Arguments: ...

    def is_ready(self) -> bool:
        with socket.socket() as probe:
            return probe.connect_ex(("127.0.0.1", self.port)) == 0

    def cpu(self) -> float:
        # The process's CPU clock is the sum in /proc/PID/stat, but in nanoseconds instead of ticks of 10 ms.
        total = time.clock_gettime(~self.process.pid << 3 | 2)
        return total - sum(int((task / "schedstat").read_text().split()[0]) for task in self.compilers) / 1e9

    def disk(self) -> int:
        counters = dict(line.split(": ") for line in Path(f"/proc/{self.process.pid}/io").read_text().splitlines())
        return int(counters["write_bytes"])

    def busy_share(self, seconds: float) -> float:
        cpu, began = self.cpu(), time.monotonic()
        time.sleep(seconds)
        return (self.cpu() - cpu) / (time.monotonic() - began)

    def measure_idle_share(self) -> None:
        self.idle_share = min(self.busy_share(0.5) for _ in range(2))

    def wait_until_calm(self) -> None:
        deadline = time.monotonic() + CALM_WAIT_MAX_S
        while self.busy_share(CALM_WINDOW_S) > self.idle_share + CALM_SHARE and time.monotonic() < deadline:
            pass

    def connect_bolt(self, port: int) -> neo4j.Driver:
        address = f"bolt://127.0.0.1:{port}"
        driver = neo4j.GraphDatabase.driver(address, auth=("neo4j", "x"), notifications_min_severity="OFF")
        return self.stack.enter_context(driver)


class Kvrocks(Server):
    @override
    def command(self) -> Arguments:
        flags: Arguments = ["--bind", "127.0.0.1", "--port", self.port, "--dir", self.dir, "--workers", 2]
        return [Path(os.environ["KVROCKS_BIN"]).absolute(), *flags, "--rocksdb.write_options.sync", "yes"]


class Redis(Server):
    @override
    def command(self) -> Arguments:
        flags: Arguments = ["--bind", "127.0.0.1", "--port", self.port, "--save", "", "--enable-debug-command", "local"]
        return ["redis-server", *flags, "--appendonly", "yes", "--appendfsync", "always"]


class Neo4j(Server):
    tries_min = 3  # The first tries plan the statement and compile its code.

    def __init__(self, stack: ExitStack) -> None:
        super().__init__(stack)
        self.driver = self.connect_bolt(self.port)
        with self.driver.session(database="neo4j") as session:
            for number in range(JAVA_WARM_UP_STATEMENTS):
                session.run("MATCH (n {id: $x}) RETURN n.id", x=number).values()
        tasks = Path(f"/proc/{self.process.pid}/task").iterdir()
        self.compilers = [task for task in tasks if "CompilerThre" in (task / "comm").read_text()]

    @override
    def command(self) -> Arguments:
        home = Path(os.environ["NEO4J_DIR"]).absolute()
        java = ["java", "-Xms1g", "-Xmx1g", "-XX:+UseG1GC", "-XX:-UseDynamicNumberOfCompilerThreads"]
        java += ["--add-opens=java.base/java.nio=ALL-UNNAMED", "-cp", (home / "classpath").read_text().strip()]
        return [*java, home / "Serve.java", self.dir / "data", f"127.0.0.1:{self.port}"]


class Undb(Server):
    def __init__(self, stack: ExitStack, binary: Path, shards: int) -> None:
        self.binary = binary
        self.ports = {name: next(PORTS) for name in ("api", "http", "grpc", "bolt", "graph-http", "console", "link")}
        self.serials = itertools.count()
        super().__init__(stack)
        self.client = stack.enter_context(undb.Client(f"127.0.0.1:{self.ports['grpc']}", timeout=TIMEOUT_S))
        self.client.create_table("one")
        self.client.create_table("eight", shards=shards)
        self.client.create_table("wide", shards=64)

    @override
    def command(self) -> Arguments:
        ports = {"resp": self.port, **self.ports}
        flags = [word for name, port in ports.items() for word in (f"--{name}", f"127.0.0.1:{port}")]
        return [self.binary, "dev", "--dir", self.dir / "data", *flags]

    @override
    def is_ready(self) -> bool:
        return "ready:" in (self.dir / "log").read_text()

    @cached_property
    def driver(self) -> neo4j.Driver:
        return self.connect_bolt(self.ports["bolt"])

    def new_table(self, *, hashed: bool = False) -> str:
        name = f"own{next(self.serials)}"
        self.client.create_table(name, hashed=hashed)
        return name
