"""The command line of the plugin."""

import argparse
import signal
import sys
import time

from . import backups, bundle, commands, console, execute
from .failure import Exit, Failure
from .kube import CONTROL_PLANE_LABEL, Database, Kubectl, choose, control_planes, is_temporary

USAGE = """\
Usage: kubectl undb [OPTIONS] COMMAND...

Commands:
  status, kv, get, ...  Run an `undb` command as the administrator; `kubectl undb help` lists them
  backup list           List the backups in a bucket or a volume, from a temporary Pod
  console               Open the web console in a browser
  support-bundle        Collect status, objects, events, logs and metrics into an archive

Options, anywhere before `--`:
      --kubeconfig FILE     The kubeconfig file
      --context NAME        The kubeconfig context [default: the current one]
  -n, --namespace NAME      The database's namespace [default: the context's; if that is `default` and has no
                            ControlPlane, all namespaces are searched]
      --control-plane NAME  The ControlPlane, if there are several
      --pod NAME            Run the `undb` command in this Pod; paths are then paths in that Pod
"""
OPTIONS = ("--kubeconfig", "--context", "--namespace", "--control-plane", "--pod")


def split_options(words: list[str]) -> tuple[dict[str, str], list[str]]:
    """Separates the plugin's options from the command."""
    options: dict[str, str] = {}
    command, rest = [], list(words)
    while rest and rest[0] != "--":
        word = rest.pop(0)
        flag, has_value, value = word.partition("=")
        if word.startswith("-n"):
            flag, has_value, value = "--namespace", word[2:], word[2:].removeprefix("=")
        if flag not in OPTIONS:
            command.append(word)
            continue
        if not has_value:
            value = rest.pop(0) if rest else ""
        # An unset shell variable must not select the default database.
        if not value or value.startswith("-"):
            raise Failure(Exit.USAGE, f"{flag} needs a value; to pass `{word}` as data, put `--` before it")
        options[flag] = value
    return options, command + rest


class Selection:
    """The cluster, namespace and database that the options select."""

    def __init__(self, options: dict[str, str]) -> None:
        flags = tuple(f"{flag}={options[flag]}" for flag in ("--kubeconfig", "--context") if flag in options)
        self.kubectl, context_namespace = Kubectl(flags).pinned()
        self.namespace = options.get("--namespace", context_namespace)
        self.may_search = "--namespace" not in options and context_namespace == "default"
        self.name = options.get("--control-plane")

    def database(self) -> Database:
        return choose(control_planes(self.kubectl, self.namespace, self.may_search), self.namespace, self.name)

    def database_namespace(self) -> str:
        """Unlike `database`, this accepts several ControlPlanes in one namespace, or none at all."""
        try:
            found = control_planes(self.kubectl, self.namespace, self.may_search)
        except Failure:
            return self.namespace
        namespaces = {database.namespace for database in found}
        if len(namespaces) > 1:
            return choose(found, self.namespace, self.name).namespace
        return namespaces.pop() if namespaces else self.namespace


def run_undb(options: dict[str, str], words: list[str]) -> int:
    command = commands.parse(words)
    if "--pod" not in options:
        if command.name == "backup list":
            arguments = backups.parse(list(command.arguments))
            return backups.run_list(Selection(options).database(), arguments)
        command = commands.from_workstation(command)
        database = Selection(options).database()
        return execute.run(database, database.pod(command.component), command)
    selection = Selection(options)
    namespace, name = selection.database_namespace(), options["--pod"]
    pod = selection.kubectl.get("pod", name, "-n", namespace)
    owner = pod["metadata"].get("labels", {}).get(CONTROL_PLANE_LABEL)
    if owner is None or selection.name not in (None, owner):
        advice = f"`kubectl -n {namespace} get pods -L {CONTROL_PLANE_LABEL}` lists them"
        raise Failure(Exit.USAGE, f"Pod {name} is not one of the database's Pods; {advice}")
    for path in command.possible_outputs:
        if is_temporary(pod, path):
            advice = "leave out --pod, or name a file in a persistent volume"
            why = f"{path} would be deleted with Pod {name}, and `kubectl cp` cannot fetch it"
            raise Failure(Exit.USAGE, f"{why}; {advice}")
    return execute.run(Database(selection.kubectl, namespace, owner), pod, command)


def run_console(options: dict[str, str], words: list[str]) -> int:
    parser = argparse.ArgumentParser("kubectl undb console", description="Open the web console in a browser.")
    parser.add_argument("--port", type=int, default=0, help="local port (default: a free one)")
    parser.add_argument("--no-browser", action="store_true", help="only print the address")
    arguments = parser.parse_args(words)
    if not 0 <= arguments.port <= 65535:
        parser.error("--port must be between 0 and 65535")
    return console.serve(Selection(options).database(), arguments.port, not arguments.no_browser)


def run_support_bundle(options: dict[str, str], words: list[str]) -> int:
    description = "Collect the status, objects, events, logs and metrics of the databases in a namespace."
    parser = argparse.ArgumentParser("kubectl undb support-bundle", description=description)
    default = time.strftime("undb-support-%Y%m%d-%H%M%S.tar.gz", time.gmtime())
    parser.add_argument("-o", "--output", metavar="FILE", default=default, help="archive to create (%(default)s)")
    parser.add_argument("--tail", metavar="LINES", type=int, default=2000, help="lines of each log (%(default)s)")
    arguments = parser.parse_args(words)
    if arguments.tail < 0:
        parser.error("--tail must not be negative")
    selection = Selection(options)
    return bundle.write(selection.kubectl, selection.database_namespace(), arguments.output, arguments.tail)


def run(words: list[str]) -> int:
    options, command = split_options(words)
    if not command or command[0] in ("-h", "--help"):
        print(USAGE, end="", file=sys.stdout if command else sys.stderr)
        return Exit.OK if command else Exit.USAGE
    own = {"console": run_console, "support-bundle": run_support_bundle}.get(command[0])
    if own is None:
        return run_undb(options, command)
    if "--pod" in options:
        raise Failure(Exit.USAGE, f"--pod applies only to `undb` commands, not to {command[0]}")
    return own(options, command[1:])


def main() -> None:
    # These signals take the path of Ctrl-C, which ends kubectl too.
    for number in (signal.SIGTERM, signal.SIGHUP):
        if signal.getsignal(number) != signal.SIG_IGN:
            signal.signal(number, signal.default_int_handler)
    try:
        code = run(sys.argv[1:])
    except KeyboardInterrupt:
        code = Exit.INTERRUPTED
    except (Failure, OSError) as error:
        print(f"kubectl undb: {error}", file=sys.stderr)
        code = error.code if isinstance(error, Failure) else Exit.LOCAL
    sys.exit(code)
