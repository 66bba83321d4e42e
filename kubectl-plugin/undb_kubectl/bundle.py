"""Collects a support bundle. Each item is fetched separately, so that a broken cluster still yields most of them.

report.txt            What could not be collected, and why.
versions.json         The versions of kubectl and Kubernetes.
status/CONTROLPLANE/  `undb status` with its events and processes, and the tables, shards, stores, leases, moves,
                      links and plans.
objects/              UNDB's resources and the objects that belong to them; volumes, quotas, StorageClasses and nodes.
events/               The events of those objects.
pods/NAMESPACE/POD/   The metrics, and the last 2,000 lines (`--tail`) of the current and of the previous
                      container's log.
"""

import io
import json
import os
import sys
import tarfile
import threading
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from functools import partial

from . import commands, redact
from .execute import exec_arguments
from .failure import Exit, Failure
from .kube import CONTROL_PLANE_LABEL, Database, Kubectl, Object, is_ready, name_of

REQUESTS_AT_ONCE = 8
UNHEALTHY = 13
NEWER_STATUS_COMMANDS = ("events", "processes")

OWN = "app.kubernetes.io/name in (undb,undb-operator)"
OPERATOR = "app.kubernetes.io/name=undb-operator"
CUSTOM_KINDS = [
    *("accesspolicies", "backups", "backupschedules", "controlplanes", "plans", "restores", "routers"),
    *("storeclusters", "stores", "tablelinks", "tablemigrations", "tables", "tenants"),
]
LABELLED_KINDS = [
    *("pods", "configmaps", "deployments", "endpointslices", "jobs", "networkpolicies", "persistentvolumeclaims"),
    *("poddisruptionbudgets", "replicasets", "services", "statefulsets"),
]
DATABASE_KINDS = [
    "leases",
    "links",
    "migrations",
    "plans",
    "routergroups",
    "shards",
    "storeclusters",
    "stores",
    "tables",
]


def as_json(value: object) -> str:
    return json.dumps(redact.document(value), indent=1) + "\n"


class Bundle:
    def __init__(self, archive: tarfile.TarFile, kubectl: Kubectl, namespace: str, log_lines: int) -> None:
        self.archive, self.kubectl, self.namespace, self.log_lines = archive, kubectl, namespace, log_lines
        self.lock = threading.Lock()
        self.objects: list[Object] = []
        self.missing: list[str] = []
        self.count = 0

    def add(self, path: str, content: str) -> None:
        data = content.encode()
        entry = tarfile.TarInfo(f"undb-support/{path}")
        entry.size, entry.mtime, entry.mode = len(data), int(time.time()), 0o600
        with self.lock:
            self.archive.addfile(entry, io.BytesIO(data))
            self.count += 1

    def fetch_all(self, items: dict[str, Callable[[], str]]) -> None:
        """Each function returns the redacted content of its file."""

        def fetch(path: str) -> None:
            try:
                self.add(path, items[path]())
            except (Failure, ValueError) as error:
                self.missing.append(f"{path}: {redact.text(str(error))}")

        pool = ThreadPoolExecutor(REQUESTS_AT_ONCE)
        try:
            list(pool.map(fetch, items))
        finally:
            pool.shutdown(cancel_futures=True)

    def collect(self) -> None:
        self.fetch_all(self.object_items())
        pods = sorted((item for item in self.objects if item["kind"] == "Pod"), key=is_ready)
        if not pods:
            self.missing.append(f"status, logs and metrics: no Pod of UNDB was found in namespace {self.namespace}")
        labels = [pod["metadata"]["labels"] for pod in pods]
        names = {name_of(item) for item in self.objects if item["kind"] == "ControlPlane"}
        names |= {each[CONTROL_PLANE_LABEL] for each in labels if CONTROL_PLANE_LABEL in each}
        items: dict[str, Callable[[], str]] = {}
        for namespace in {self.namespace, *(pod["metadata"]["namespace"] for pod in pods)}:
            items[f"events/{namespace}.json"] = partial(self.events, namespace)
        for name in names:
            items.update(self.status_items(Database(self.kubectl, self.namespace, name)))
        for pod in pods:
            items.update(self.pod_items(pod))
        self.fetch_all(items)

    def object_items(self) -> dict[str, Callable[[], str]]:
        here = ("-n", self.namespace)
        lists = {
            **{f"undb/{kind}": (f"{kind}.undb.io", *here) for kind in CUSTOM_KINDS},
            **{kind: (kind, *here, "-l", OWN) for kind in LABELLED_KINDS},
            **{kind: (kind, *here) for kind in ("limitranges", "resourcequotas")},
            **{kind: (kind,) for kind in ("nodes", "storageclasses")},
            "webhooks": ("mutatingwebhookconfigurations,validatingwebhookconfigurations", "-l", OPERATOR),
        }
        return {
            "versions.json": lambda: as_json(json.loads(self.kubectl.output("version", "--output=json"))),
            **{f"objects/{name}.json": partial(self.listed, *arguments) for name, arguments in lists.items()},
            "objects/persistentvolumes.json": self.volumes,
            "objects/operators-elsewhere.json": self.operators_elsewhere,
        }

    def listed(self, *arguments: str) -> str:
        items = self.kubectl.items(*arguments)
        self.objects += items
        return as_json(items)

    def volumes(self) -> str:
        volumes = self.kubectl.items("persistentvolumes")
        return as_json(
            [item for item in volumes if item["spec"].get("claimRef", {}).get("namespace") == self.namespace]
        )

    def operators_elsewhere(self) -> str:
        """Adds the Pods of an operator that manages this namespace from another one."""
        pods = self.kubectl.items("pods", "--all-namespaces", "-l", OPERATOR)
        pods = [pod for pod in pods if pod["metadata"]["namespace"] != self.namespace and watches(pod, self.namespace)]
        self.objects += pods
        return as_json(pods)

    def events(self, namespace: str) -> str:
        names = {name_of(item) for item in self.objects if item["metadata"].get("namespace") == namespace}
        return as_json([event for event in self.kubectl.items("events", "-n", namespace) if is_about(event, names)])

    def status_items(self, database: Database) -> dict[str, Callable[[], str]]:
        try:
            pod = database.pod("access")
        except Failure as failure:
            self.missing.append(f"status/{database.name}: {redact.text(str(failure))}")
            return {}
        queries = {
            "status.json": ["status", "--json"],
            **{f"{subject}.json": ["status", subject, "--json"] for subject in NEWER_STATUS_COMMANDS},
            **{f"{kind}.json": ["get", kind, "--output=json"] for kind in DATABASE_KINDS},
        }
        return {
            f"status/{database.name}/{name}": partial(self.query, database, pod, words)
            for name, words in queries.items()
        }

    def query(self, database: Database, pod: Object, words: list[str]) -> str:
        ended = self.kubectl.run(*exec_arguments(database, pod, commands.parse(words)))
        if ended.returncode == Exit.USAGE and words[0] == "status" and words[1] in NEWER_STATUS_COMMANDS:
            return as_json(f"The database's version has no command `undb status {words[1]}`.")
        if ended.returncode not in (0, UNHEALTHY):
            raise Failure(Exit.UNREACHABLE, ended.stderr.strip().partition("\n")[0])
        return as_json(json.loads(ended.stdout))

    def pod_items(self, pod: Object) -> dict[str, Callable[[], str]]:
        namespace, name = pod["metadata"]["namespace"], name_of(pod)
        folder = f"pods/{namespace}/{name}"
        items: dict[str, tuple[str, ...]] = {}
        statuses = {status["name"]: status for status in pod.get("status", {}).get("containerStatuses", [])}
        for container in pod["spec"]["containers"]:
            if container["name"] not in redact.OWN_CONTAINERS:
                continue
            status = statuses.get(container["name"], {})
            state, has_previous = status.get("state", {}), "terminated" in status.get("lastState", {})
            logs = ("logs", "-n", namespace, name, "-c", container["name"], f"--tail={self.log_lines}")
            if has_previous:
                items[f"{folder}/previous.log"] = (*logs, "--previous")
            if "running" in state or "terminated" in state:
                items[f"{folder}/current.log"] = logs
            else:
                reason = state.get("waiting", {}).get("reason", "Pending")
                self.missing.append(f"{folder}: no current log or metrics, because the container is in state {reason}")
            for port in container.get("ports", []):
                if port.get("name") == "admin" and "running" in state:
                    path = f"/api/v1/namespaces/{namespace}/pods/{name}:{port['containerPort']}/proxy/metrics"
                    items[f"{folder}/metrics.txt"] = ("get", "--raw", path)
        return {path: partial(self.redacted_lines, arguments) for path, arguments in items.items()}

    def redacted_lines(self, arguments: tuple[str, ...]) -> str:
        return redact.lines(self.kubectl.output(*arguments))


def watches(operator: Object, namespace: str) -> bool:
    variables = [variable for container in operator["spec"]["containers"] for variable in container.get("env", [])]
    watched = next((each.get("value", "") for each in variables if each["name"] == "UNDB_WATCH_NAMESPACES"), "")
    return not watched or namespace in watched.split(",")


def is_about(event: Object, names: set[str]) -> bool:
    """Also accepts events about deleted objects, whose names extend the name of their owner."""
    subject = event["involvedObject"]
    words = subject.get("name", "").split("-")
    is_named = any("-".join(words[:length]) in names for length in range(1, len(words) + 1))
    return is_named or str(subject.get("apiVersion")).startswith("undb.io/")


def write(kubectl: Kubectl, namespace: str, path: str, log_lines: int) -> int:
    try:
        descriptor = os.open(path, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600)
    except OSError as error:
        raise Failure(Exit.LOCAL, f"cannot create {path}: {error.strerror}; choose another --output") from None
    print(f"Collecting from namespace {namespace}. Ctrl-C keeps what has been collected.", file=sys.stderr)
    with open(descriptor, "wb") as file, tarfile.open(fileobj=file, mode="w:gz", compresslevel=6) as archive:
        bundle = Bundle(archive, kubectl, namespace, log_lines)
        try:
            bundle.collect()
        except KeyboardInterrupt:
            bundle.missing.append("all remaining items: the collection was interrupted")
        missing = "".join(f"  {line}\n" for line in sorted(bundle.missing))
        report = f"Collected {bundle.count} files from namespace {namespace}.\n"
        report += f"Not collected:\n{missing}" if missing else "Nothing is missing.\n"
        bundle.add("report.txt", report)
    print(report, end="", file=sys.stderr)
    print(path)
    return Exit.PARTIAL if missing else Exit.OK
