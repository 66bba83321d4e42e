"""The writes that a failover has lost leave one real site and enter another, through the plugin or through pipes."""

import json
import os
import resource
import subprocess
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest
from harness import PLUGIN, output, plugin, site, undb

from undb_kubectl.repair_file import READ_BYTES

Site = dict[str, str]
TABLES = ["workstation", "pipes", "temporary"]
VALUE = "lost ü ".encode() * 20_000
PATIENT = "--timeout=120"


def await_phase(at: Site, table: str, phase: str) -> None:
    deadline = time.monotonic() + 180
    while phase.encode() not in (shown := undb("get", "links", table, env=at).stdout):
        assert time.monotonic() < deadline, shown
        time.sleep(0.2)


@pytest.fixture(scope="module")
def sites(tmp_path_factory: pytest.TempPathFactory) -> Iterator[tuple[Site, Site]]:
    """West has taken over each table, and lacks its key `ann`."""
    flags = ["--stores=1", "--link=127.0.0.1:0"]
    with site(tmp_path_factory.mktemp("east"), *flags) as east, site(tmp_path_factory.mktemp("west"), *flags) as west:

        def fail_over(table: str) -> None:
            for at in (east, west):
                await_phase(at, table, "Replicating")
            output(undb("link", "pause", table, PATIENT, env=west))
            await_phase(west, table, "Paused")
            output(undb("kv", "put", "--table", table, "ann", PATIENT, stdin=VALUE, env=east))
            output(undb("link", "failover", table, "--yes", PATIENT, env=west))
            output(undb("link", "resume", table, PATIENT, env=west))
            await_phase(east, table, "NeedsRepair")

        def link(table: str) -> None:
            output(undb("create", "table", table, "--replicas=1", "--shards=1", PATIENT, env=east))
            to_west = ["--to", west["FAKE_API"], "--to-token-file=admin-token", "--with-secrets"]
            output(undb("link", "add", table, *to_west, PATIENT, env=east))
            fail_over(table)

        for at in (east, west):
            for name in ("east", "west"):
                Path(at["UNDB_LINK_SECRETS"], name).mkdir(parents=True)
                Path(at["UNDB_LINK_SECRETS"], name, "token").write_text(f"link-token-of-{name}")
        with ThreadPoolExecutor(len(TABLES)) as pool:
            list(pool.map(link, TABLES))
        yield east, west


def repair(table: str, file: object) -> list[str]:
    return ["link", "repair", table, "--from", "west", "--save", str(file), PATIENT]


def value_at(at: Site, table: str) -> bytes:
    return output(undb("kv", "get", "--table", table, "ann", PATIENT, env=at))


def test_a_repair_overwrites_only_what_the_workstation_has_stored(sites: tuple[Site, Site], tmp_path: Path) -> None:
    (east, west), table, file = sites, "workstation", tmp_path / "lost.jsonl"
    for path, code in [("-", 2), ("/dev/stdout", 2), ("/dev/null", 2), (f"{tmp_path}/absent/lost", 11)]:
        assert plugin(*repair(table, path), env=east).returncode == code
    assert plugin(*repair(table, file), env={**east, "FAKE_OUTPUT_BYTES": "5000"}).returncode == 8

    def fill_disk() -> None:
        resource.setrlimit(resource.RLIMIT_FSIZE, (len(VALUE) // 2, len(VALUE) // 2))

    command = [*PLUGIN, *repair(table, file)]
    full = subprocess.run(command, env={**os.environ, **east}, preexec_fn=fill_disk, capture_output=True, timeout=300)
    assert (full.returncode, file.read_bytes()) == (11, b""), full.stderr

    assert b"kubectl undb link replay" in output(plugin(*repair(table, file), env=east))
    assert json.loads(file.read_bytes().splitlines()[0])["value"].encode() == VALUE
    assert file.stat().st_mode & 0o777 == 0o600

    replay = ["link", "replay", "--timeout", "120", table]
    assert plugin(*replay, str(file), env={**west, "FAKE_OUTPUT_BYTES": "60"}).returncode == 8
    # The value spans two reads.
    padded = b" " * (READ_BYTES - 1000) + file.read_bytes()
    assert b"1 lost value would be replayed" in output(plugin(*replay, "-", "--dry-run", stdin=padded, env=west))
    output(plugin(*replay, str(file), env=west))
    assert value_at(west, table) == VALUE


def test_a_repair_into_a_pipe_keeps_a_durable_copy(sites: tuple[Site, Site]) -> None:
    (east, west), table = sites, "pipes"
    saved = output(undb(*repair(table, "/dev/stdout"), env=east))
    assert [copy.read_bytes() for copy in Path(east["FAKE_DIRECTORY"]).glob("undb-repair-*")] == [saved]
    cut_in_character = saved[: saved.index("ü".encode()) + 1]
    assert undb("link", "replay", table, "-", PATIENT, stdin=cut_in_character, env=west).returncode == 10
    output(undb("link", "replay", table, "/dev/stdin", PATIENT, stdin=saved, env=west))
    assert value_at(west, table) == VALUE


def test_a_repair_refuses_the_temporary_volume_of_a_pod(sites: tuple[Site, Site], tmp_path: Path) -> None:
    in_pod = {**sites[0], "KUBERNETES_SERVICE_HOST": "", "TMPDIR": str(tmp_path)}
    file = tmp_path / "lost.jsonl"
    refused = undb(*repair("temporary", file), env=in_pod)
    assert (refused.returncode, file.exists()) == (2, False)
    assert b"deleted with this Pod" in refused.stderr
