"""Reads the command line, starts the servers and runs the selected rows."""

import argparse
import os
import random
import re
import shutil
import sys
import time
from contextlib import ExitStack
from dataclasses import replace
from pathlib import Path

from undb_breadth import graph_rows, key_value_rows
from undb_breadth.measure import Result, compare
from undb_breadth.report import report
from undb_breadth.servers import DEFAULT_SHARDS, Kvrocks, Neo4j, Redis, Undb
from undb_breadth.trial import Row


def make_parser() -> argparse.ArgumentParser:
    parser = argparse.ArgumentParser(
        description="Compare the cost of many operations on the binary UNDB_BIN with their cost on a peer.",
        epilog="bench/breadth/README.md describes the environment variables and the report.",
    )
    add = parser.add_argument
    add("--only", default="", metavar="REGEX", help="run only the rows whose names match")
    add("--seed", type=int, default=0, metavar="N", help="change the keys, the order, and the sizes by up to 30%%")
    add("--shards", type=int, default=DEFAULT_SHARDS, metavar="N", help="give the default table N shards instead of 8")
    add("--baseline", metavar="BINARY", help="also run every row on this undb binary, and report the ratios to it")
    return parser


def find_program(parser: argparse.ArgumentParser, name: str) -> Path:
    path = Path(name) if Path(name).is_file() else Path(shutil.which(name) or name)
    if not (path.is_file() and os.access(path, os.X_OK)):
        parser.error(f"cannot find the executable {name}")
    return path.absolute()


def select_rows(only: re.Pattern[str], seed: int) -> list[Row]:
    rows = [row for row in key_value_rows.ROWS + graph_rows.ROWS if only.search(row.name)]
    if not os.environ.get("NEO4J_DIR") and any(row.peer is Neo4j for row in rows):
        print("NEO4J_DIR is not set, so the Cypher rows are skipped")
        rows = [row for row in rows if row.peer is not Neo4j]
    if not os.environ.get("KVROCKS_BIN") and any(row.peer is Kvrocks for row in rows):
        print("KVROCKS_BIN is not set, so redis-server replaces Kvrocks")
        rows = [replace(row, peer=Redis) if row.peer is Kvrocks else row for row in rows]
    if seed:
        random.Random(seed).shuffle(rows)
    return rows


def run_rows(
    rows: list[Row], binary: Path, baseline_binary: Path | None, shards: int, seed: int
) -> tuple[list[Result], list[str]]:
    """Returns the results, and a message for each failure."""
    results, failures = [], []
    with ExitStack() as stack:
        ours = Undb(stack, binary, shards)
        baseline = Undb(stack, baseline_binary, shards) if baseline_binary else None
        peers = {kind: kind(stack) for kind in dict.fromkeys(row.peer for row in rows)}
        for server in ours, baseline, *peers.values():
            if server:
                server.measure_idle_share()
        for row in rows:
            began = time.monotonic()
            try:
                result = compare(row, ours, peers[row.peer], baseline, seed)
            except Exception as error:  # One broken operation must not hide the others.
                failures.append(f"FAILED {row.name}: {error!r:.400}")
            else:
                results.append(result)
                if result.baseline_error:
                    failures.append(f"FAILED {row.name}, on the baseline: {result.baseline_error!r:.400}")
            print(f"{time.monotonic() - began:5.1f} s  {row.name}", file=sys.stderr, flush=True)
    return results, failures


def main() -> int:
    parser = make_parser()
    arguments = parser.parse_args()
    if arguments.shards < 1:
        parser.error("--shards must be at least 1")
    try:
        only = re.compile(arguments.only, re.IGNORECASE)
    except re.PatternError as error:
        parser.error(f"--only is not a regular expression: {error}")
    binary = find_program(parser, os.environ.get("UNDB_BIN") or parser.error("set UNDB_BIN to the binary to measure"))
    baseline = None if arguments.baseline is None else find_program(parser, arguments.baseline)
    rows = select_rows(only, arguments.seed)
    if not rows:
        parser.error("no row is left to run")
    if any(row.peer is Redis for row in rows) and not shutil.which("redis-server"):
        parser.error("redis-server is not on PATH")
    if arguments.shards != DEFAULT_SHARDS:
        print(f"The default table's shard count is {arguments.shards}, even in rows whose names say {DEFAULT_SHARDS}")
    results, failures = run_rows(rows, binary, baseline, arguments.shards, arguments.seed)
    report(results, failures, has_baseline=baseline is not None)
    return 1 if failures else 0
