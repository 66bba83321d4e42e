"""Stands in for kubectl. Its one Pod is this machine. The checks in e2e/kind/quickstart use a real cluster."""

import base64
import json
import os
import signal
import subprocess
import sys
from pathlib import Path

DIRECTORY = Path(os.environ["FAKE_DIRECTORY"])
CREATED = DIRECTORY / "created.json"
TOKENS = {"secret": {"items": [{"path": "token"}, {"path": "admin-token"}]}}
POD = {
    "kind": "Pod",
    "metadata": {"name": "undb-0", "namespace": "shop", "labels": {"undb.io/control-plane": "undb"}},
    "spec": {
        "containers": [{"name": "undb", "volumeMounts": [{"name": "tmp", "mountPath": "/tmp"}]}],
        "volumes": [{"name": "files", "projected": {"sources": [TOKENS]}}, {"name": "tmp", "emptyDir": {}}],
    },
    "status": {"containerStatuses": [{"name": "undb", "state": {"running": {}}}]},
}
LISTS = {
    "pods": [POD],
    "controlplanes.undb.io": [{"kind": "ControlPlane", "metadata": {"name": "undb", "namespace": "shop"}}],
}


def execute(words: list[str]) -> int:
    replaced = {"/etc/undb": str(DIRECTORY), "undb-access.shop.svc:7380": os.environ["FAKE_API"]}
    if CREATED.exists():
        spec = json.loads(CREATED.read_text())["spec"]
        claim = spec["volumes"][0]["persistentVolumeClaim"]["claimName"]
        replaced[spec["containers"][0]["volumeMounts"][0]["mountPath"]] = f"{DIRECTORY}/claim-{claim}"
    for old, new in replaced.items():
        words = [word.replace(old, new) for word in words]
    command = [os.environ["UNDB_BIN"], *words]
    if limit := os.environ.get("FAKE_OUTPUT_BYTES"):
        lose_connection(command, int(limit))
        return 0
    limit = os.environ.get("FAKE_INPUT_BYTES")
    received = sys.stdin.buffer.read(int(limit)) if limit else None
    code = subprocess.run(command, cwd="/", input=received).returncode
    if code != 0:
        print(f"command terminated with exit code {code}", file=sys.stderr)
    return code


def lose_connection(command: list[str], remaining: int) -> None:
    """After so many bytes, the command's input ends and its output is discarded, but it continues to run."""
    pipe = subprocess.PIPE
    process = subprocess.Popen(command, cwd="/", bufsize=0, stdin=pipe, stdout=pipe, stderr=subprocess.DEVNULL)
    assert process.stdin and process.stdout
    feeder = subprocess.Popen(["cat"], stdout=process.stdin)
    while remaining and (chunk := process.stdout.read(remaining)):
        sys.stdout.buffer.write(chunk)
        sys.stdout.buffer.flush()
        remaining -= len(chunk)
    feeder.kill()
    feeder.wait()
    process.communicate()


def run(arguments: list[str]) -> int:
    verb = arguments[0]
    if verb in os.environ.get("FAKE_FAILING", "").split():
        print(os.environ["FAKE_ERROR"], file=sys.stderr)
        return 1
    if verb == "exec":
        return execute(arguments[arguments.index("/undb") + 1 :])
    if verb == "port-forward":
        print(f"Forwarding from {os.environ['FAKE_CONSOLE']} -> 7383", flush=True)
        signal.pause()
    elif verb == "create":
        CREATED.write_text(sys.stdin.read())
    elif verb == "delete":
        CREATED.unlink()
    elif arguments[:2] == ["get", "pod"]:
        print(json.dumps(POD))
    elif arguments[:2] == ["get", "secret"]:
        print(json.dumps({"data": {"token": base64.b64encode((DIRECTORY / "admin-token").read_bytes()).decode()}}))
    elif verb in ("get", "version"):
        print(json.dumps({"items": LISTS.get(arguments[1], [])}))
    return 0


if __name__ == "__main__":
    with (DIRECTORY / "calls").open("a") as calls:
        calls.write(f"{sys.argv}\n")
    sys.exit(run(sys.argv[1:]))
