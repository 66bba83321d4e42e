"""Decides how an `undb` command runs in a Pod, or why it cannot. Nothing here does I/O.

Commands run in a Pod because routers and stores advertise addresses that resolve only inside the cluster. The image has
neither a shell nor tar, so a local file can pass only through standard input and standard output.
"""

import re
from dataclasses import dataclass, replace

from .failure import Exit, Failure

FILES = "/etc/undb"
GROUPS = {"access", "backup", "bench", "clock", "create", "kv", "link", "meta", "move", "plan"}

RUN_LOCALLY = "it needs no cluster; run it with `undb` itself"
USE_BACKUP = "the Pod has neither your directories nor your object store's credentials; apply a {} resource instead"
REFUSED_COMMANDS = {
    "backup create": USE_BACKUP.format("Backup"),
    "backup follow": USE_BACKUP.format("BackupSchedule"),
    "restore": USE_BACKUP.format("Restore"),
    "cypher": "it needs a graph proxy; forward its HTTP port with `kubectl port-forward`, and run `undb` itself",
    "import graph": "it reads several files; run it in a Job that mounts them",
    "inspect": "it reads a store's files; name the store's Pod with --pod",
    "meta recover": f"it runs beside a metadata member; name that Pod with --pod, and add --config {FILES}/config.toml",
    "upgrade": "the Pods have the old build; upgrade the operator first, which reports what to change",
    **dict.fromkeys(["backup delete", "backup prune", "backup verify"], RUN_LOCALLY),
    **dict.fromkeys(["completions", "dev", "key", "run"], RUN_LOCALLY),
}
OFFLINE_COMMANDS = {name for name, why in REFUSED_COMMANDS.items() if why == RUN_LOCALLY}
OFFLINE_COMMANDS |= {"backup list", "inspect", "meta recover"}

CONNECTION_FLAGS = {"--endpoint", "--proxy", "--token-file", "--ca-file", "--cert-file", "--cert-key-file"}
# These flags name a file to read. The values are their spellings of standard input.
INPUT_FLAGS = {"--file": "-", "-f": "-", "--redis-password-file": "/dev/stdin"}
# These may compete with a value for standard input, so the user must pass `-` explicitly.
STDIN_ONLY_FLAGS = {"--key-file", "--expect-file"}
# These need the local file system, and so does every other flag that ends with `-file`.
LOCAL_FLAGS = {"--bulk", "--checkpoint", "--csv", "--cursor", "--rejected", "--secrets", "--sort-dir"}
# The flags of `undb import` that take no value. The words that follow them are files.
IMPORT_SWITCHES = {
    *("--allow-doubtful-rows", "--allow-incomplete", "--allow-inconsistent", "--bulk", "--header", "--last-wins"),
    *("--literal-keys", "--no-header", "--no-null", "--quiet", "--restart", "-q"),
}
# The flags of `undb export` that take a value. Any other word that is no flag is its output file.
EXPORT_VALUE_FLAGS = {"--format", "--prefix", "--stream-encoding", "--table", "--timeout"}
# The flags of `undb link replay` that take a value.
REPLAY_VALUE_FLAGS = {"--into", "--timeout"}
# These commands write to a path among their arguments, and these flags name a file to write.
WRITING_COMMANDS = {"backup create", "backup follow", "export", "export graph", "key"}
OUTPUT_FLAGS = {"--checkpoint", "--csv", "--cursor", "--rejected", "--save"}
IMPORT_FORMATS = {"csv": "csv", "tsv": "csv", "tab": "csv", "jsonl": "jsonl", "ndjson": "jsonl", "json": "jsonl"}


@dataclass(frozen=True)
class Command:
    name: str
    """The words that select the command, such as `kv put`."""
    arguments: tuple[str, ...]
    connects: bool
    local_file: str | None = None
    """The file to send as standard input."""
    repair_file: str | None = None
    """The local file of `link repair` or `link replay`, which the command reaches through requests."""

    @property
    def component(self) -> str:
        """The kind of Pod to run in. Only link Pods have the Secrets of other sites."""
        return "link" if self.name in ("link verify", "link repair") and self.connects else "access"

    @property
    def flags(self) -> list[str]:
        end = self.arguments.index("--") if "--" in self.arguments else len(self.arguments)
        return [word.partition("=")[0] for word in self.arguments[:end] if word.startswith("-")]

    @property
    def may_store_input(self) -> bool:
        """Whether it can read data from standard input. A path such as /dev/stdin bypasses that reader."""
        reads = self.name in ("apply", "import", "kv put", "kv cas") or "-" in self.arguments
        has_device = any(re.search(r"/dev/(stdin|fd/)|/proc/self/", word) for word in self.arguments)
        return self.connects and reads and not has_device and self.repair_file is None

    @property
    def possible_outputs(self) -> list[str]:
        """The arguments that may name a file to write."""
        named, others = self.split_values(OUTPUT_FLAGS)
        return named + others if self.name in WRITING_COMMANDS else named

    def split_values(self, flags: set[str]) -> tuple[list[str], list[str]]:
        """Returns the values of these flags, and all other words that are not flags."""
        values, others = list[str](), list[str]()
        rest = iter(self.arguments)
        for word in rest:
            flag, has_value, value = word.partition("=")
            if word == "--":
                others.extend(rest)
            elif flag in flags:
                values.append(value if has_value else next(rest, ""))
            elif word == "-" or not word.startswith("-"):
                others.append(word)
        return values, others

    def with_defaults(self, defaults: dict[str, str]) -> Command:
        """Adds the flags that the user has not given. They go first, because later words may be taken as data."""
        added = [f"{flag}={value}" for flag, value in defaults.items() if flag not in self.flags]
        return replace(self, arguments=(*added, *self.arguments))

    def words(self) -> list[str]:
        return [*self.name.split(), *self.arguments]


def parse(words: list[str]) -> Command:
    has_subcommand = len(words) > 1 and not words[1].startswith("-")
    is_graph = words[:2] in (["import", "graph"], ["export", "graph"])
    length = 2 if (has_subcommand and words[0] in {*GROUPS, "status"}) or is_graph else 1
    name = " ".join(words[:length])
    command = Command(name, tuple(words[length:]), connects=False)
    return replace(command, connects=not is_help(command) and name not in OFFLINE_COMMANDS)


def is_help(command: Command) -> bool:
    """Returns whether `undb` will only print its help, its version or a usage error."""
    is_incomplete = command.name in GROUPS or command.name.startswith("-")
    # After a Redis command, `-h` is data.
    flags = command.arguments[:1] if command.name == "resp" else command.flags
    return is_incomplete or "help" in command.name.split() or "--help" in flags or "-h" in flags


def from_workstation(command: Command) -> Command:
    """Replaces a local input file with standard input, and refuses everything else that needs this machine."""
    if is_help(command):
        return command
    if command.name in REFUSED_COMMANDS:
        raise Failure(Exit.UNSUPPORTED, f"cannot run `{command.name}`: {REFUSED_COMMANDS[command.name]}")
    for flag in command.flags:
        check_flag(command.name, flag)
    if command.name == "resp":
        return command
    if command.name == "resolve-key" and command.split_values({"--save"})[0]:
        raise Failure(Exit.UNSUPPORTED, "--save would be lost with the Pod; add --pod, and save in a persistent volume")
    if command.name in ("link repair", "link replay"):
        return with_repair_file(command)
    if command.name.startswith("export") and set(command.split_values(EXPORT_VALUE_FLAGS)[1]) - {"-"}:
        raise Failure(Exit.UNSUPPORTED, "the command runs in a Pod; give --format, and use `>FILE` instead of FILE")
    arguments, inputs = replace_inputs(command)
    if len(inputs) > 1:
        raise Failure(Exit.UNSUPPORTED, "only one file can be sent to the Pod; run the command once for each file")
    local_file = next((path for path in inputs if path != "-"), None)
    command = replace(command, arguments=tuple(arguments), local_file=local_file)
    if command.name != "import":
        return command
    extension = re.sub(r"\.(gz|gzip|zst|zstd)$", "", (local_file or "").lower()).rpartition(".")[2]
    known_format = {"--format": IMPORT_FORMATS[extension]} if extension in IMPORT_FORMATS else {}
    return command.with_defaults({"--rejected": "/dev/stderr", **known_format})


def check_flag(name: str, flag: str) -> None:
    if flag in CONNECTION_FLAGS:
        advice = "select a database with --context, --namespace and --control-plane"
        raise Failure(Exit.USAGE, f"the plugin sets {flag} itself; {advice}")
    is_file = flag.startswith("--") and flag.endswith("-file") and flag not in {*INPUT_FLAGS, *STDIN_ONLY_FLAGS}
    if name != "resp" and (is_file or flag in LOCAL_FLAGS):
        message = f"{flag} needs local files, but the command runs in a Pod; leave it out, or run `undb` in a Job"
        raise Failure(Exit.UNSUPPORTED, message)


def with_repair_file(command: Command) -> Command:
    if command.name == "link repair":
        paths, usage = command.split_values({"--save"})[0], "TABLE --from SITE --save FILE"
    else:
        paths, usage = command.split_values(REPLAY_VALUE_FLAGS)[1][1:], "TABLE FILE"
    if len(paths) != 1 or not paths[0]:
        raise Failure(Exit.USAGE, f"name one local file: kubectl undb {command.name} {usage}")
    return replace(command, arguments=("--on-workstation", *command.arguments), repair_file=paths[0])


def replace_inputs(command: Command) -> tuple[list[str], list[str]]:
    """Returns the arguments with every input file replaced by standard input, and those files."""
    arguments: list[str] = []
    inputs: list[str] = []
    rest, are_flags_over, is_import = list(command.arguments), False, command.name == "import"
    while rest:
        word = rest.pop(0)
        if are_flags_over or word == "-" or not word.startswith("-"):
            if is_import and re.match(r"rediss?://[^/]*:[^/]*@", word):
                message = "a password in the URL would reach the Kubernetes audit log; use --redis-password-file"
                raise Failure(Exit.USAGE, message)
            if is_import and not re.match(r"rediss?://", word):
                inputs.append(word)
                word = "-"
            arguments.append(word)
            continue
        are_flags_over = word == "--"
        flag, has_value, value = word.partition("=")
        if command.name == "apply" and re.match(r"-f[^=]", word):
            flag, has_value, value = "-f", "=", word[2:]
        is_input = (flag in INPUT_FLAGS or flag in STDIN_ONLY_FLAGS) and (flag != "-f" or command.name == "apply")
        if is_input and (has_value or rest):
            path = value if has_value else rest.pop(0)
            if flag in STDIN_ONLY_FLAGS and path != "-":
                raise Failure(Exit.UNSUPPORTED, f"the command runs in a Pod; use `{flag} - <FILE`")
            inputs.append(path)
            arguments += [flag, INPUT_FLAGS.get(flag, "-")]
        elif is_import and not are_flags_over and not has_value and flag not in IMPORT_SWITCHES and rest:
            arguments += [word, rest.pop(0)]
        else:
            arguments.append(word)
    return arguments, inputs


def connection(access_host: str, files: set[str]) -> dict[str, str]:
    """Returns the flags that connect from a Pod with these mounted files. The token never leaves that Pod."""
    token = "admin-token" if "admin-token" in files else "token"
    tls = {"--ca-file": f"{FILES}/tls/ca.crt"} if "tls/ca.crt" in files else {}
    return {"--endpoint": f"{access_host}:7380", "--token-file": f"{FILES}/{token}", **tls}


def redis_connection(proxy_host: str, has_tls: bool) -> dict[str, str]:
    """A proxy accepts the client token, but not the administrator's."""
    tls = {"--ca-file": f"{FILES}/tls/ca.crt"} if has_tls else {}
    return {"--proxy": f"{proxy_host}:6379", "--token-file": f"{FILES}/token", **tls}
