"""Imports a Debian package index from standard input, and reads it back: packages.py TABLE <Packages."""

import os
import sys

import undb


def field(stanza: bytes, name: bytes) -> bytes:
    return (b"\n" + stanza).partition(b"\n" + name + b": ")[2].partition(b"\n")[0]


def main(table_name: str) -> None:
    parts = filter(None, (part.strip() for part in sys.stdin.buffer.read().split(b"\n\n")))
    stanzas = {undb.Key(field(stanza, b"Package"), field(stanza, b"Version")): stanza for stanza in parts}
    with undb.Client(os.environ.get("UNDB_GATEWAY", "127.0.0.1:7384")) as client:
        table = client.table(table_name)
        table.write_many(undb.Put(key, stanza) for key, stanza in stanzas.items())
        equal = sum(stanzas.get(record.key) == record.value for record in table.scan())
    if equal != len(stanzas):
        sys.exit(f"only {equal} of {len(stanzas)} packages were read back")
    print(equal, "packages were written and read back")


if __name__ == "__main__":
    if len(sys.argv) != 2:
        sys.exit("usage: packages.py TABLE <Packages")
    main(sys.argv[1])
