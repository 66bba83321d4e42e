"""What a support bundle leaves out, and what it must keep to be useful."""

import json

import pytest

from undb_kubectl import redact
from undb_kubectl.bundle import is_about


@pytest.mark.parametrize(
    ("message", "kept"),
    [
        ("cannot open postgres://undb:CANARY@db/undb", "@db/undb"),
        ("cannot open postgres://undb:a@CANARY/b@db/undb", "@db/undb"),
        ('undb_backup_age{place="az://box/a?sig=CANARY"} 7', '"} 7'),
        ("host=db password=CANARY user=undb", "user=undb"),
        ('token = "a \\" CANARY"\ntoken_file = "/etc/undb/token"', '"/etc/undb/token"'),
        ("Authorization: Bearer CANARY123", "Authorization"),
        ("eyJhbGc.CANARY.c2ln is expired", "is expired"),
        ("-----BEGIN EC PRIVATE KEY-----\nCANARY", ""),
        ("table t: the hot key `a`CANARY`b` gets 90 % of the requests", "gets 90 %"),
        ("table t: the hot key `undb CANARY` gets 90 % of the requests", "table t"),
        ("a message that was cut at `CANARY", "was cut"),
        ("splitKeys[1]: `CANARY` does not come after `CANARY2` in byte order", "byte order"),
        ('panicked at src/a.rs:1: left: b"CANARY\\"CANARY"', "src/a.rs"),
    ],
)
def test_text_loses_credentials_and_keys(message: str, kept: str) -> None:
    for redacted in (redact.text(message), json.loads(redact.lines(json.dumps({"error": message})))["error"]):
        assert "CANARY" not in redacted
        assert kept in redacted


def test_a_token_is_removed_but_a_digest_is_kept() -> None:
    digits = "0123456789abcdef" * 4
    assert digits not in redact.text(f"refused undb.ann.{digits}")
    for message in (f"undb@sha256:{digits}", "store 2 is down; run `undb explain store 2`"):
        assert redact.text(message) == message


def test_objects_lose_free_text_and_keys() -> None:
    sidecar = {"name": "agent", "args": ["CANARY"], "lifecycle": {"preStop": {"exec": {"command": ["CANARY"]}}}}
    variables = [{"name": "ANY", "value": "CANARY"}, {"name": "UNDB_LOG", "value": "debug"}]
    annotations = {
        "kubectl.kubernetes.io/last-applied-configuration": '{"a":"CANARY"}',
        "undb.io/chart-spec": '{"a":"CANARY"}',
        "example.com/key": "CANARY",
        "undb.io/zone": "zone1",
    }
    redacted = redact.document(
        {
            "metadata": {"annotations": annotations, "managedFields": ["CANARY"]},
            "spec": {
                "containers": [{"name": "undb", "args": ["run", "store"], "env": variables}, sidecar],
                "partitioning": {"splitKeys": ["CANARY"]},
                "proxy": {"serviceAnnotations": {"example.com/key": "CANARY"}},
                "rules": [{"prefixes": ["CANARY"]}],
                "settings": {"password": "CANARY"},
                "start": "CANARY",
            },
            "status": {"blockedBy": [{"range": "CANARY", "shard": 12}], "hotKeys": ["CANARY"]},
            "lastState": {"terminated": {"reason": "OOMKilled", "message": "CANARY"}},
            "service": {"namespace": "undb", "path": "/evict/CANARY"},
        }
    )
    result = json.dumps(redacted)
    assert "CANARY" not in result
    for kept in ('"zone1"', '"debug"', '"ANY"', '["run", "store"]', '"shard": 12', "OOMKilled"):
        assert kept in result


def test_only_the_events_of_the_database_are_kept() -> None:
    pods = ["undb-access-5d-x", "default-0", "shop-web-1", "undbx"]
    kept = [name for name in pods if is_about({"involvedObject": {"name": name}}, {"undb", "default"})]
    assert kept == ["undb-access-5d-x", "default-0"]
