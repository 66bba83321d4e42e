"""Starts a real `undb dev` behind a stand-in for kubectl, and runs the plugin and `undb` against it."""

import contextlib
import os
import re
import subprocess
import sys
from collections.abc import Iterable, Iterator
from pathlib import Path

import pytest

HERE = Path(__file__).parent
PLUGIN = [sys.executable, str(HERE.parent / "kubectl-undb")]
TOKENS = {"token": "CANARY-client-token", "admin-token": "CANARY-admin-token"}


def await_addresses(output: Iterable[bytes]) -> dict[str, str]:
    """Reads the output of `undb dev` until it is ready, and returns the addresses that it printed."""
    addresses: dict[str, str] = {}
    for line in output:
        addresses.update(re.findall(r"(api|redis|console):? (?:http://)?(127\.0\.0\.1:\d+)", line.decode()))
        if line.startswith(b"ready"):
            return addresses
    pytest.fail("undb dev ended before it was ready")


@contextlib.contextmanager
def site(directory: Path, *more: str) -> Iterator[dict[str, str]]:
    """Yields the environment variables with which the plugin reaches a new database."""
    for name, token in TOKENS.items():
        (directory / name).write_text(token)
    (directory / "calls").touch()
    (directory / "kubectl").write_text(f'#!/bin/sh\nexec "{sys.executable}" -S "{HERE}/fake_kubectl.py" "$@"\n')
    (directory / "kubectl").chmod(0o755)
    flags = [f"--{name}=127.0.0.1:0" for name in ("api", "resp", "http", "console")]
    command = [os.environ["UNDB_BIN"], "dev", *flags, "--token-file=token", "--admin-token-file=admin-token", *more]
    with subprocess.Popen(command, cwd=directory, stdout=subprocess.PIPE) as dev:
        try:
            yield {
                "PATH": f"{directory}{os.pathsep}{os.environ['PATH']}",
                "FAKE_DIRECTORY": str(directory),
                "UNDB_LINK_SECRETS": str(directory / "undb-data/link-secrets"),
                **{f"FAKE_{name.upper()}": address for name, address in await_addresses(dev.stdout or ()).items()},
            }
        finally:
            dev.kill()
    assert not any(token in (directory / "calls").read_text() for token in TOKENS.values())


def plugin(*words: str, stdin: bytes = b"", env: dict[str, str] | None = None) -> subprocess.CompletedProcess[bytes]:
    variables = {**os.environ, **(env or {})}
    return subprocess.run([*PLUGIN, *words], input=stdin, env=variables, capture_output=True, timeout=300)


def undb(*words: str, stdin: bytes = b"", env: dict[str, str] | None = None) -> subprocess.CompletedProcess[bytes]:
    """Runs `undb` without the plugin, in the site's directory."""
    variables = {**os.environ, **(env or {})}
    variables.update(UNDB_ENDPOINT=variables["FAKE_API"], UNDB_TOKEN=TOKENS["admin-token"])
    command, directory = [variables["UNDB_BIN"], *words], variables["FAKE_DIRECTORY"]
    return subprocess.run(command, input=stdin, env=variables, cwd=directory, capture_output=True, timeout=300)


def output(ended: subprocess.CompletedProcess[bytes]) -> bytes:
    assert ended.returncode == 0, ended.stderr
    return ended.stdout
