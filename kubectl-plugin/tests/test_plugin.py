"""Runs the plugin against a real `undb dev`, through a stand-in for kubectl."""

import os
import re
import socket
import subprocess
import sys
import tarfile
import threading
import time
from collections.abc import Iterable, Iterator
from http.cookiejar import CookieJar
from pathlib import Path
from urllib.error import HTTPError
from urllib.request import HTTPCookieProcessor, OpenerDirector, ProxyHandler, Request, build_opener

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


@pytest.fixture(scope="module", autouse=True)
def database(tmp_path_factory: pytest.TempPathFactory) -> Iterator[None]:
    directory = tmp_path_factory.mktemp("pod")
    for name, token in TOKENS.items():
        (directory / name).write_text(token)
    (directory / "kubectl").write_text(f'#!/bin/sh\nexec "{sys.executable}" -S "{HERE}/fake_kubectl.py" "$@"\n')
    (directory / "kubectl").chmod(0o755)
    flags = [f"--{name}=127.0.0.1:0" for name in ("api", "resp", "http", "console")]
    command = [os.environ["UNDB_BIN"], "dev", *flags, "--token-file=token", "--admin-token-file=admin-token"]
    with subprocess.Popen(command, cwd=directory, stdout=subprocess.PIPE) as dev, pytest.MonkeyPatch.context() as patch:
        try:
            addresses = await_addresses(dev.stdout or ())
            patch.setenv("PATH", str(directory), prepend=os.pathsep)
            patch.setenv("FAKE_DIRECTORY", str(directory))
            for name, address in addresses.items():
                patch.setenv(f"FAKE_{name.upper()}", address)
            yield
        finally:
            dev.kill()
    assert not any(token in (directory / "calls").read_text() for token in TOKENS.values())


def plugin(*words: str, stdin: bytes = b"") -> subprocess.CompletedProcess[bytes]:
    return subprocess.run([*PLUGIN, *words], input=stdin, capture_output=True, timeout=120)


def test_data_and_exit_codes_pass_through(tmp_path: Path) -> None:
    value = bytes(range(256))
    assert plugin("kv", "put", "binary", stdin=value).returncode == 0
    assert plugin("kv", "get", "binary").stdout == value
    absent = plugin("kv", "get", "absent")
    assert absent.returncode == 1
    assert b"terminated" not in absent.stderr
    (tmp_path / "rows.csv").write_text("id,name\n7,Ada\n")
    assert plugin("import", str(tmp_path / "rows.csv"), "--key", "id", "--value", "name").returncode == 0
    assert plugin("kv", "get", "7").stdout == b"Ada"
    exported = plugin("export", "--format", "csv", "--prefix", "7")
    assert exported.returncode == 0
    assert b"Ada" in exported.stdout


def test_input_that_is_cut_off_stores_no_part_of_a_value(monkeypatch: pytest.MonkeyPatch) -> None:
    rows = b"id,name\n" + b"".join(b"row-%03d,complete\n" % number for number in range(100))
    with monkeypatch.context() as patch:
        # The connection ends in the middle of the value of row 50.
        patch.setenv("FAKE_INPUT_BYTES", str(4 + rows.index(b"row-050") + 11))
        put = plugin("kv", "put", "cut-off", stdin=rows)
        imported = plugin("import", "-", "--format", "csv", "--key", "id", "--value", "name", stdin=rows)
    for result in (put, imported):
        assert result.returncode != 0
        assert b"interrupted before its end" in result.stderr
    assert [plugin("kv", "get", key).returncode for key in ("cut-off", "row-050")] == [1, 1]


@pytest.mark.parametrize(
    ("error", "code"),
    [("Error from server (Forbidden): no", 4), ("error: unable to upgrade connection", 3), ("error: EOF", 8)],
)
def test_a_failure_of_kubectl_is_not_an_absent_key(monkeypatch: pytest.MonkeyPatch, error: str, code: int) -> None:
    monkeypatch.setenv("FAKE_FAILING", "exec")
    monkeypatch.setenv("FAKE_ERROR", error)
    assert plugin("kv", "get", "key").returncode == code


def status_of(browser: OpenerDirector, request: Request) -> int:
    try:
        with browser.open(request) as response:
            return int(response.status)
    except HTTPError as error:
        return error.code


def test_only_the_first_browser_is_logged_in_to_the_console() -> None:
    first, second = (build_opener(ProxyHandler({}), HTTPCookieProcessor(CookieJar())) for _ in range(2))
    with subprocess.Popen([*PLUGIN, "console", "--no-browser"], stdout=subprocess.PIPE, text=True) as console:
        try:
            login = next(iter(console.stdout or ())).strip()
            root = login.partition("?")[0]
            assert status_of(second, Request(root)) == 403
            assert status_of(first, Request(login)) == 200
            assert status_of(second, Request(login)) == 403
            assert b"/tables/default" in first.open(f"{root}tables").read()
            form = [
                Request(f"{root}plans/absent", b"", {"Sec-Fetch-Site": site}) for site in ("same-site", "same-origin")
            ]
            assert status_of(first, form[0]) == 403
            assert status_of(first, form[1]) in (400, 404)
        finally:
            console.terminate()
    assert console.returncode == 0


def bundle(path: Path, expected_code: int) -> dict[str, bytes]:
    ended = plugin("support-bundle", "-o", str(path))
    assert ended.returncode == expected_code, ended.stderr
    assert path.stat().st_mode & 0o777 == 0o600
    with tarfile.open(path) as archive:
        files = {entry.name.partition("/")[2]: archive.extractfile(entry) for entry in archive}
        return {name: file.read() for name, file in files.items() if file}


def test_a_bundle_has_no_hot_key_and_no_shard_bound(tmp_path: Path) -> None:
    spec = "{partitioning: {type: range, splitKeys: [CANARY-split]}}"
    table = f"{{apiVersion: undb.io/v1alpha1, kind: Table, metadata: {{name: ranges}}, spec: {spec}}}"
    assert plugin("apply", "-f", "-", stdin=table.encode()).returncode == 0
    host, _, port = os.environ["FAKE_REDIS"].partition(":")
    done = threading.Event()

    def read_one_key() -> None:
        with socket.create_connection((host, int(port))) as redis:
            redis.sendall(f"AUTH {TOKENS['token']}\r\n".encode())
            while redis.recv(4096) and not done.wait(0.01):
                redis.sendall(b"GET CANARY-hot\r\n" * 10)

    threading.Thread(target=read_one_key, daemon=True).start()
    try:
        deadline = time.monotonic() + 120
        while b"CANARY-hot" not in plugin("status").stdout:
            assert time.monotonic() < deadline, "the key did not become hot"
            time.sleep(0.5)
        files = bundle(tmp_path / "bundle.tar.gz", 0)
    finally:
        done.set()
    assert [name for name, content in files.items() if b"CANARY" in content] == []
    assert b"ranges" in files["status/undb/shards.json"]


def test_a_bundle_of_an_unreachable_cluster_says_what_is_missing(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("FAKE_FAILING", "get version")
    monkeypatch.setenv("FAKE_ERROR", "Unable to connect to https://ann:CANARY@cluster")
    report = bundle(tmp_path / "bundle.tar.gz", 10)["report.txt"].decode()
    assert re.search(r"objects/pods.json: .*Unable to connect", report)
    assert "CANARY" not in report
    assert plugin("support-bundle", "-o", str(tmp_path / "bundle.tar.gz")).returncode == 11
