"""Runs the plugin against a real `undb dev`, through a stand-in for kubectl."""

import json
import os
import re
import socket
import subprocess
import tarfile
import threading
import time
from collections.abc import Iterator
from http.cookiejar import CookieJar
from pathlib import Path
from urllib.error import HTTPError
from urllib.request import HTTPCookieProcessor, OpenerDirector, ProxyHandler, Request, build_opener

import pytest
from harness import PLUGIN, TOKENS, output, plugin, site, undb

from undb_kubectl.execute import read_some


@pytest.fixture(scope="module", autouse=True)
def database(tmp_path_factory: pytest.TempPathFactory) -> Iterator[None]:
    with site(tmp_path_factory.mktemp("pod")) as variables, pytest.MonkeyPatch.context() as patch:
        for name, value in variables.items():
            patch.setenv(name, value)
        yield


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


def test_a_connection_that_ends_early_is_not_a_success() -> None:
    output(plugin("kv", "put", "long", "x" * 2000))
    for length, words in [
        (1000, "export --prefix long"),
        (2010, "kv get long"),
        (0, "kv put k v"),
        (0, "kv get absent"),
    ]:
        ended = plugin(*words.split(), env={"FAKE_OUTPUT_BYTES": str(length)})
        assert ended.returncode == 8, words
        assert b"connection to the Pod was lost" in ended.stderr


def test_help_and_usage_errors_have_an_end() -> None:
    assert output(plugin("--version")) == output(undb("--version"))
    assert plugin("status", "--no-such-flag").returncode == 2


@pytest.mark.parametrize(("cut", "code", "shown"), [("", 0, b"a\\x1bb"), ("1", 8, b"was lost")])
def test_the_end_is_checked_and_hidden_on_a_terminal(cut: str, code: int, shown: bytes) -> None:
    output(plugin("kv", "put", "escape", "a\x1bb"))
    screen, terminal = os.openpty()
    command, env = [*PLUGIN, "kv", "get", "escape"], {**os.environ, "FAKE_OUTPUT_BYTES": cut}
    with subprocess.Popen(command, stdin=terminal, stdout=terminal, stderr=terminal, env=env) as process:
        os.close(terminal)
        printed = b"".join(iter(lambda: read_some(screen), b""))
    os.close(screen)
    assert process.returncode == code
    assert shown in printed
    assert b"exit" not in printed


def test_a_file_in_the_temporary_volume_of_a_pod_is_refused() -> None:
    def is_refused(line: str) -> bool:
        return b"be deleted with Pod" in plugin("--pod", "undb-0", *line.split(), "--no-such-flag").stderr

    assert all(map(is_refused, ["link repair t --save=/tmp/lost", "export tmp/t.csv", "backup create /tmp"]))
    assert not any(map(is_refused, ["link repair t --save /data/lost", "kv get /tmp/key"]))


def test_backups_are_listed_from_a_temporary_pod() -> None:
    directory = Path(os.environ["FAKE_DIRECTORY"])
    created = output(undb("backup", "create", "claim-saved/shop/nightly", "--table", "default", "--allow-inconsistent"))
    listed = output(plugin("backup", "list", "shop/nightly", "--claim", "saved", "--json"))
    assert json.loads(listed)["id"].encode() in created
    assert plugin("backup", "list", "absent", "--claim", "saved").returncode == 5
    assert not (directory / "created.json").exists()
    assert plugin("backup", "list", "local-folder").returncode == 9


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
                Request(f"{root}plans/absent", b"", {"Sec-Fetch-Site": kind}) for kind in ("same-site", "same-origin")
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
