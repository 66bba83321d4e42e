"""Stands in for kubectl. Its one Pod is this machine. The checks in e2e/kind/quickstart use a real cluster."""

import base64
import json
import os
import signal
import subprocess
import sys
from pathlib import Path

DIRECTORY = Path(os.environ["FAKE_DIRECTORY"])
TOKENS = {"secret": {"items": [{"path": "token"}, {"path": "admin-token"}]}}
POD = {
    "kind": "Pod",
    "metadata": {"name": "undb-0", "namespace": "shop", "labels": {"undb.io/control-plane": "undb"}},
    "spec": {"containers": [{"name": "undb"}], "volumes": [{"name": "files", "projected": {"sources": [TOKENS]}}]},
    "status": {"containerStatuses": [{"name": "undb", "state": {"running": {}}}]},
}
LISTS = {
    "pods": [POD],
    "controlplanes.undb.io": [{"kind": "ControlPlane", "metadata": {"name": "undb", "namespace": "shop"}}],
}


def run(arguments: list[str]) -> int:
    verb = arguments[0]
    if verb in os.environ.get("FAKE_FAILING", "").split():
        print(os.environ["FAKE_ERROR"], file=sys.stderr)
        return 1
    if verb == "exec":
        words = [word.replace("/etc/undb", str(DIRECTORY)) for word in arguments[arguments.index("/undb") + 1 :]]
        words = [word.replace("undb-access.shop.svc:7380", os.environ["FAKE_API"]) for word in words]
        limit = os.environ.get("FAKE_INPUT_BYTES")
        received = sys.stdin.buffer.read(int(limit)) if limit else None
        code = subprocess.run([os.environ["UNDB_BIN"], *words], cwd="/", input=received).returncode
        if code != 0:
            print(f"command terminated with exit code {code}", file=sys.stderr)
        return code
    if verb == "port-forward":
        print(f"Forwarding from {os.environ['FAKE_CONSOLE']} -> 7383", flush=True)
        signal.pause()
    elif arguments[:2] == ["get", "secret"]:
        print(json.dumps({"data": {"token": base64.b64encode((DIRECTORY / "admin-token").read_bytes()).decode()}}))
    elif verb in ("get", "version"):
        print(json.dumps({"items": LISTS.get(arguments[1], [])}))
    return 0


if __name__ == "__main__":
    with (DIRECTORY / "calls").open("a") as calls:
        calls.write(f"{sys.argv}\n")
    sys.exit(run(sys.argv[1:]))
