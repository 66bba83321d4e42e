"""Runs `backup list` in a temporary Pod that has the location's Secret or volume, which the database's Pods lack."""

import argparse
import json
import secrets
import sys
import time

from . import commands, execute
from .failure import Exit, Failure
from .kube import COMPONENT_LABEL, CONTAINER, Database, Object, is_running

START_SECONDS = 300
# The Pod ends by itself if the plugin is killed.
LIFETIME_SECONDS = 3600
INHERITED_FIELDS = ("imagePullSecrets", "nodeSelector", "securityContext", "tolerations")
VOLUME_DIR = "/backups"
KEYS_DIR = "/etc/undb-encryption"


def parse(words: list[str]) -> argparse.Namespace:
    parser = argparse.ArgumentParser("kubectl undb backup list", description="List the backups in a location.")
    where = "an object store URL, or a folder of --claim; a BackupSchedule uses the subfolder NAMESPACE/NAME"
    parser.add_argument("location", metavar="LOCATION", help=where)
    parser.add_argument("--secret", metavar="NAME", help="the Secret with the object store's settings")
    parser.add_argument("--service-account", metavar="NAME", help="the ServiceAccount that has a cloud role")
    parser.add_argument("--label", metavar="KEY=VALUE", action="append", default=[], help="a label for the Pod")
    parser.add_argument("--claim", metavar="NAME", help="the PersistentVolumeClaim that holds the backups")
    parser.add_argument("--encryption-secret", metavar="NAME", help="the Secret with the key file")
    for flag in ("--json", "--times", "--as-received"):
        parser.add_argument(flag, dest="flags", action="append_const", const=flag, help="as for `undb backup list`")
    arguments = parser.parse_args(words)
    if arguments.claim and "://" in arguments.location:
        parser.error("with --claim, LOCATION is a folder of that volume, not a URL")
    if not arguments.claim and "://" not in arguments.location:
        raise Failure(Exit.UNSUPPORTED, "name the folder's volume with --claim; for a local folder, run `undb` itself")
    return arguments


def run_list(database: Database, arguments: argparse.Namespace) -> int:
    name = f"undb-backup-list-{secrets.token_hex(4)}"
    manifest = pod_manifest(name, database.pod("access"), arguments)
    location = f"{VOLUME_DIR}/{arguments.location}" if arguments.claim else arguments.location
    keys = [f"--encryption-key-file={KEYS_DIR}/keys"] if arguments.encryption_secret else []
    command = commands.parse(["backup", "list", location, *keys, *(arguments.flags or ())])
    database.kubectl.output("create", "-n", database.namespace, "-f", "-", stdin=json.dumps(manifest))
    try:
        return execute.run(database, await_start(database, name), command)
    finally:
        if database.kubectl.run("delete", "pod", name, "-n", database.namespace, "--wait=false").returncode != 0:
            print(f"kubectl undb: warning: could not delete Pod {name}; delete it yourself", file=sys.stderr)


def pod_manifest(name: str, access_pod: Object, arguments: argparse.Namespace) -> Object:
    """The Pod has the image and the security settings of an access Pod, but none of the database's tokens."""
    model = next(container for container in access_pod["spec"]["containers"] if container["name"] == CONTAINER)
    container = {field: model[field] for field in ("name", "image", "resources", "securityContext") if field in model}
    # The image has no `sleep`. This command waits for input that never comes.
    container.update(args=["apply", "--dry-run", "-f", "-"], stdin=True, volumeMounts=[])
    spec = {field: access_pod["spec"][field] for field in INHERITED_FIELDS if field in access_pod["spec"]}
    spec.update(
        containers=[container],
        volumes=[],
        restartPolicy="Never",
        activeDeadlineSeconds=LIFETIME_SECONDS,
        terminationGracePeriodSeconds=1,
        automountServiceAccountToken=False,
        enableServiceLinks=False,
    )

    def mount(volume: str, path: str, source: Object) -> None:
        spec["volumes"].append({"name": volume, **source})
        container["volumeMounts"].append({"name": volume, "mountPath": path, "readOnly": True})

    if arguments.secret:
        container["envFrom"] = [{"secretRef": {"name": arguments.secret}}]
        mount("place", "/etc/undb-place", {"secret": {"secretName": arguments.secret, "optional": True}})
    if arguments.claim:
        mount("data", VOLUME_DIR, {"persistentVolumeClaim": {"claimName": arguments.claim}})
    if arguments.encryption_secret:
        source = {"secretName": arguments.encryption_secret, "defaultMode": 0o440, "optional": True}
        mount("keys", KEYS_DIR, {"secret": source})
    if arguments.service_account:
        spec["serviceAccountName"] = arguments.service_account
    # Network policies for the backup Jobs apply to this Pod too.
    labels = {"app.kubernetes.io/name": "undb", COMPONENT_LABEL: "backup"}
    labels.update(label.partition("=")[::2] for label in arguments.label)
    return {"apiVersion": "v1", "kind": "Pod", "metadata": {"name": name, "labels": labels}, "spec": spec}


def await_start(database: Database, name: str) -> Object:
    """Prints what keeps the Pod from starting, such as a missing Secret or claim."""
    deadline, shown = time.monotonic() + START_SECONDS, set[str]()
    while not is_running(pod := database.kubectl.get("pod", name, "-n", database.namespace)):
        status = pod.get("status", {})
        states = [container["state"].get("waiting", {}) for container in status.get("containerStatuses", [])]
        states += [condition for condition in status.get("conditions", []) if condition["type"] == "PodScheduled"]
        for message in {state["message"] for state in states if state.get("message")} - shown:
            print(f"kubectl undb: waiting for Pod {name}: {message}", file=sys.stderr)
            shown.add(message)
        if status.get("phase") in ("Failed", "Succeeded") or time.monotonic() > deadline:
            advice = f"see `kubectl -n {database.namespace} events --for pod/{name}`"
            raise Failure(Exit.UNREACHABLE, f"Pod {name} did not start; {advice}")
        time.sleep(1)
    return pod
