"""How command lines are rewritten, and that the plugin knows every command and flag of the reference."""

import re
import shlex
from pathlib import Path

import pytest

from undb_kubectl import commands
from undb_kubectl.cli import split_options
from undb_kubectl.failure import Exit, Failure
from undb_kubectl.kube import Database, Kubectl, choose


def in_pod(line: str) -> commands.Command:
    return commands.from_workstation(commands.parse(shlex.split(line)))


@pytest.mark.parametrize(
    ("line", "expected", "local_file"),
    [
        ("apply -f t.yaml --dry-run", "apply -f - --dry-run", "t.yaml"),
        ("apply -ft.yaml", "apply -f -", "t.yaml"),
        ("kv put k --file=a=b", "kv put k --file -", "a=b"),
        ("kv put k -f", "kv put k -f", None),
        ("kv put k -- --file", "kv put k -- --file", None),
        ("kv get --key-file -", "kv get --key-file -", None),
        ("resp SET k --file", "resp SET k --file", None),
        ("import --key id -q A.TSV.gz", "import --rejected=/dev/stderr --format=csv --key id -q -", "A.TSV.gz"),
        ("import --format rdb -- -a.csv", "import --rejected=/dev/stderr --format rdb -- -", "-a.csv"),
        (
            "import redis://old --redis-password-file p",
            "import --rejected=/dev/stderr redis://old --redis-password-file /dev/stdin",
            "p",
        ),
        ("export --table t --format csv", "export --table t --format csv", None),
        ("backup create --help", "backup create --help", None),
    ],
)
def test_a_local_file_becomes_standard_input(line: str, expected: str, local_file: str) -> None:
    command = in_pod(line)
    assert (" ".join(command.words()), command.local_file) == (expected, local_file)


@pytest.mark.parametrize(
    ("line", "message"),
    [
        ("backup create dir --all", "apply a Backup resource"),
        ("export graph --table t -q g.jsonl", "use `>FILE`"),
        ("import a.csv b.csv", "only one file"),
        ("apply -f a.yaml -f -", "only one file"),
        ("import a.csv --bulk", "--bulk needs local files"),
        ("import redis://:secret@old", "audit log"),
        ("kv cas k --expect-file old", "--expect-file - <FILE"),
        ("kv watch --cursor=c", "--cursor needs local files"),
        ("status --endpoint other:7380", "the plugin sets --endpoint"),
    ],
)
def test_what_needs_this_machine_is_refused(line: str, message: str) -> None:
    with pytest.raises(Failure, match=message):
        in_pod(line)


def reference() -> dict[str, str]:
    """Returns the section of each command that has a usage line in the generated reference."""
    page = (Path(__file__).parents[2] / "docs/reference/cli.md").read_text()
    # Options that an earlier command describes share one line, and each gets its own here.
    page = re.sub(r"^- .*: As for \[", lambda line: line[0].replace("`, `", "`\n- `"), page, flags=re.MULTILINE)
    sections = [part.partition("\n") for part in re.split(r"^#+ undb ", page, flags=re.MULTILINE)[1:]]
    return {name: text for name, _, text in sections if "```text" in text}


def test_every_path_in_the_reference_is_sent_or_refused() -> None:
    checked = 0
    for name, text in reference().items():
        if name.startswith(("inspect", "key", "upgrade")):
            name = name.split()[0]
        assert commands.parse(name.split()).name == name, "add its group to GROUPS"
        if name == "backup list":
            continue
        table = "table " if name == "link replay" else ""
        for flag in re.findall(r"^- `(?:-\w, )?(--[\w-]+ |)(?:FILE|DIR|PATHS?|LOCATION)\b", text, flags=re.MULTILINE):
            checked += 1
            try:
                command = in_pod(f"{name} {table}{flag}path")
                assert "path" in (command.local_file, command.repair_file), f"{name} {flag}would use the Pod's files"
            except Failure as failure:
                assert failure.code == Exit.UNSUPPORTED
    assert checked > 40


def test_the_switches_of_import_are_those_of_the_reference() -> None:
    lines = re.findall(r"^- `(?:(-\w), )?(--[\w-]+)`", reference()["import"], flags=re.MULTILINE)
    assert {flag for line in lines for flag in line if flag} == commands.IMPORT_SWITCHES - {"--literal-keys"}


@pytest.mark.parametrize(
    ("name", "known"), [("export", commands.EXPORT_VALUE_FLAGS), ("link replay", commands.REPLAY_VALUE_FLAGS)]
)
def test_no_value_of_a_flag_is_taken_for_a_file(name: str, known: set[str]) -> None:
    flags = set(re.findall(r"^- `(?:-\w, )?(--[\w-]+) ", reference()[name], flags=re.MULTILINE))
    assert flags and flags <= known


def test_options_are_taken_from_anywhere_before_two_hyphens() -> None:
    options, rest = split_options(shlex.split("--context=a kv put -nshop k --control-plane b -- -n"))
    assert options == {"--context": "a", "--namespace": "shop", "--control-plane": "b"}
    assert rest == ["kv", "put", "k", "--", "-n"]
    for line in ["status -n", "-n '' status", "--context= status", "-n --context a status"]:
        with pytest.raises(Failure, match="needs a value"):
            split_options(shlex.split(line))


def test_one_of_several_databases_is_never_guessed() -> None:
    found = [Database(Kubectl(()), "shop", name) for name in ("east", "west")]
    assert choose(found, "shop", "west") == found[1]
    for name in (None, "north"):
        with pytest.raises(Failure, match="--namespace shop --control-plane east"):
            choose(found, "shop", name)
