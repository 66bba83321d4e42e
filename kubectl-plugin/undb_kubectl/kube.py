"""Calls kubectl, and finds a database and its Pods."""

import json
import subprocess
from dataclasses import dataclass
from pathlib import PurePosixPath
from typing import Any

from .failure import Exit, Failure

Object = dict[str, Any]

CONTAINER = "undb"
CONTROL_PLANE_LABEL = "undb.io/control-plane"
COMPONENT_LABEL = "undb.io/component"
TIMEOUT_SECONDS = 60


def name_of(item: Object) -> str:
    return str(item["metadata"]["name"])


def exit_code_of(kubectl_error: str) -> Exit:
    """kubectl exits with 1 after every error, so only its message shows that permission was denied."""
    is_denied = "(Forbidden)" in kubectl_error or "You must be logged in" in kubectl_error
    return Exit.DENIED if is_denied else Exit.UNREACHABLE


@dataclass(frozen=True)
class Kubectl:
    """kubectl with the flags that select a cluster."""

    flags: tuple[str, ...]

    def command(self, *arguments: str) -> list[str]:
        return ["kubectl", *self.flags, *arguments]

    def run(self, *arguments: str, stdin: str = "") -> subprocess.CompletedProcess[str]:
        try:
            return subprocess.run(
                self.command(*arguments),
                input=stdin,
                capture_output=True,
                encoding="utf-8",
                errors="replace",
                timeout=TIMEOUT_SECONDS,
            )
        except subprocess.TimeoutExpired:
            message = f"kubectl {arguments[0]} got no answer within {TIMEOUT_SECONDS} s; check the connection"
            raise Failure(Exit.UNREACHABLE, message) from None

    def output(self, *arguments: str, stdin: str = "") -> str:
        ended = self.run(*arguments, stdin=stdin)
        if ended.returncode != 0:
            last_line = ended.stderr.strip().rpartition("\n")[2]
            raise Failure(exit_code_of(ended.stderr), f"kubectl {arguments[0]} failed: {last_line}")
        return ended.stdout

    def get(self, *arguments: str) -> Object:
        found: Object = json.loads(self.output("get", *arguments, "--output=json"))
        return found

    def items(self, *arguments: str) -> list[Object]:
        return list(self.get(*arguments)["items"])

    def pinned(self) -> tuple[Kubectl, str]:
        """Returns a kubectl that stays in the current context even if the user switches, and its namespace."""
        template = '{.current-context}{"\\n"}{.contexts[0].context.namespace}'
        context, _, namespace = self.run("config", "view", "--minify", f"-o=jsonpath={template}").stdout.partition("\n")
        return Kubectl((*self.flags, f"--context={context}")) if context else self, namespace or "default"


@dataclass(frozen=True)
class Database:
    """A ControlPlane."""

    kubectl: Kubectl
    namespace: str
    name: str

    def __str__(self) -> str:
        return f"ControlPlane {self.name} in namespace {self.namespace}"

    @property
    def access_host(self) -> str:
        """Every certificate of the database has this name, including one that the user provides."""
        return f"{self.name}-access.{self.namespace}.svc"

    def pod(self, component: str) -> Object:
        selector = f"{CONTROL_PLANE_LABEL}={self.name},{COMPONENT_LABEL}={component}"
        pods = self.kubectl.items("pods", "-n", self.namespace, "-l", selector)
        if not pods and component in ("link", "planner"):
            raise Failure(Exit.NOT_FOUND, f"{self} has no {component} Pod; set its spec.{component}")
        running = [pod for pod in pods if is_running(pod)]
        if not running:
            advice = f"see `kubectl -n {self.namespace} get undb,pods -o wide`"
            raise Failure(Exit.UNREACHABLE, f"{self} has no running {component} Pod; {advice}")
        return min(running, key=lambda pod: ("deletionTimestamp" in pod["metadata"], not is_ready(pod)))

    def shared_router(self) -> Object:
        for router in self.kubectl.items("routers.undb.io", "-n", self.namespace):
            selector = f"{CONTROL_PLANE_LABEL}={self.name},app.kubernetes.io/instance={name_of(router)}"
            # A Router need not name its ControlPlane, but its Services always do.
            if not router["spec"].get("tenants") and self.kubectl.items("svc", "-n", self.namespace, "-l", selector):
                return router
        raise Failure(Exit.NOT_FOUND, f"{self} has no Router without tenants; create one to use Redis commands")


def is_running(pod: Object) -> bool:
    statuses = pod.get("status", {}).get("containerStatuses", [])
    return any(status["name"] == CONTAINER and "running" in status["state"] for status in statuses)


def is_ready(pod: Object) -> bool:
    conditions = pod.get("status", {}).get("conditions", [])
    return any(condition["type"] == "Ready" and condition["status"] == "True" for condition in conditions)


def mounted_files(pod: Object) -> set[str]:
    """Returns the paths, relative to /etc/undb, of the tokens and certificates in a Pod."""
    volumes = [volume for volume in pod["spec"].get("volumes", []) if volume["name"] == "files"]
    sources = [source for volume in volumes for source in volume["projected"]["sources"]]
    return {item["path"] for source in sources for item in source.get("secret", {}).get("items", [])}


def is_temporary(pod: Object, path: str) -> bool:
    """Returns whether a file of the `undb` container is in a volume that is deleted with its Pod."""
    containers = [container for container in pod["spec"]["containers"] if container["name"] == CONTAINER]
    mounts = {mount["mountPath"]: mount["name"] for found in containers for mount in found.get("volumeMounts", [])}
    file = PurePosixPath("/", path)
    name = next((mounts[str(parent)] for parent in (file, *file.parents) if str(parent) in mounts), None)
    return any(volume["name"] == name and "emptyDir" in volume for volume in pod["spec"].get("volumes", []))


def control_planes(kubectl: Kubectl, namespace: str, may_search: bool) -> list[Database]:
    """Lists the ControlPlanes of a namespace. If it has none and `may_search` is set, lists all in the cluster."""

    def listed(*scope: str) -> list[Database]:
        items = kubectl.items("controlplanes.undb.io", *scope)
        return [Database(kubectl, item["metadata"]["namespace"], name_of(item)) for item in items]

    found = listed("-n", namespace)
    if found or not may_search:
        return found
    try:
        return listed("--all-namespaces")
    except Failure as failure:
        if failure.code != Exit.DENIED:
            raise
        return []


def choose(found: list[Database], namespace: str, name: str | None) -> Database:
    matches = [database for database in found if name in (None, database.name)]
    if len(matches) == 1:
        return matches[0]
    choices = "".join(f"\n  --namespace {db.namespace} --control-plane {db.name}" for db in matches or found)
    if matches:
        raise Failure(Exit.USAGE, f"there are several ControlPlanes; choose one with:{choices}")
    if found:
        raise Failure(Exit.NOT_FOUND, f"there is no ControlPlane {name}; choose one with:{choices}")
    raise Failure(Exit.NOT_FOUND, f"namespace {namespace} has no ControlPlane; set --namespace or --context")
