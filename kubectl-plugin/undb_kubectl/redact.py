"""Removes credentials and user data from what goes into a support bundle. Nothing here does I/O.

Where users can write anything, such as annotations and environment variables, only known values are kept.

The following are replaced with `[removed]`:

- Hot keys, split keys, shard bounds, the key prefixes of policies, and the input that a message quotes.
- The values of environment variables and annotations, except short settings of UNDB and Kubernetes.
- The commands and arguments of sidecars, the headers of probes, and termination messages.
- Passwords and queries in URLs, tokens, private keys, and the webhook's secret path.
"""

import json
import re
from typing import Any

REMOVED = "[removed]"

OWN_CONTAINERS = {"undb", "operator"}
# These fields hold keys of records, or bounds between keys.
KEY_FIELDS = {"end", "hotKeys", "prefixes", "range", "report", "splitKeys", "start"}
# These fields can hold any text that a user or another program chooses.
FREE_FIELDS = {"binaryData", "caBundle", "command", "headers", "httpHeaders", "options", "volumeAttributes"}
OMITTED_FIELDS = {"images", "managedFields"}
KEPT_VARIABLES = {
    *("UNDB_COMMON_LABELS", "UNDB_HOLD_LEVEL", "UNDB_IMAGE", "UNDB_LEASE_SECONDS", "UNDB_LOG", "UNDB_LOG_FORMAT"),
    *("UNDB_PLATFORM_USER_IDS", "UNDB_PRIORITY_CLASS", "UNDB_UNKNOWN_SETTINGS", "UNDB_WATCH_NAMESPACES"),
    *("UNDB_MANAGED_BY", "UNDB_NODE_AUTOSCALING", "UNDB_PERMISSIVE_BUDGETS"),
}
KEPT_ANNOTATION = re.compile(r"([a-z.-]+\.)?(undb\.io|kubernetes\.io|helm\.sh|prometheus\.io)/")
# This excludes the annotations that hold a copy of an object, such as last-applied-configuration and chart-spec.
PLAIN_VALUE = re.compile(r"[\w.:+/-]{0,63}")

CREDENTIAL = r"(?:password|passwd|secret|token|credentials?|authorization|(?:api|access|account)[_-]?key)"
CREDENTIAL_NAME = re.compile(CREDENTIAL + "$", re.IGNORECASE)
CREDENTIAL_PATTERNS = [
    (re.compile(pattern, re.IGNORECASE | re.DOTALL), replacement)
    for pattern, replacement in [
        (r"-----BEGIN [A-Z ]*PRIVATE KEY-----.*", REMOVED),
        (r"://[^\s\"]*@", f"://{REMOVED}@"),
        (r"(://[^\s\"?]*)\?[^\s\"]+", rf"\1?{REMOVED}"),
        (r"\bBearer [\w.~+/=-]{8,}", f"Bearer {REMOVED}"),
        (rf"""({CREDENTIAL}(?:\s*=|":)\s*)("(?:[^"\\]|\\.)*"|'[^']*'|[^\s,;]+)""", rf'\1"{REMOVED}"'),
        (r"\beyJ[\w-]+\.[\w-]+\.[\w-]+", REMOVED),
        (r"(?<!sha256:)(?<!://)\b[0-9a-f]{48,}\b", REMOVED),
    ]
]
COMMAND = re.compile(r"(undb|kubectl|helm) ")
DEBUG_BYTES = re.compile(r'\bb"(?:[^"\\]|\\.)*"?')


def text(value: str) -> str:
    for pattern, replacement in CREDENTIAL_PATTERNS:
        value = pattern.sub(replacement, value)
    return DEBUG_BYTES.sub(REMOVED, without_quotations(value))


def without_quotations(message: str) -> str:
    """UNDB's messages quote keys and other input in backticks. Only the commands that they recommend are kept."""
    parts = message.split("`")
    is_balanced = len(parts) % 2 == 1
    are_commands = is_balanced and "hot key" not in message and all(COMMAND.match(part) for part in parts[1::2])
    if len(parts) == 1 or are_commands:
        return message
    # A key can contain backticks, so everything between the first and the last one goes.
    return parts[0] + REMOVED + (parts[-1] if is_balanced else "")


def document(value: Any) -> Any:
    """Redacts parsed JSON: a Kubernetes object, the output of `undb`, or a log record."""
    if isinstance(value, str):
        return text(value)
    if isinstance(value, list):
        return [document(item) for item in value]
    if isinstance(value, dict):
        return {name: field(value, name) for name in value if name not in OMITTED_FIELDS}
    return value


def field(parent: dict[str, Any], name: str) -> Any:
    value = parent[name]
    if not value or isinstance(value, (bool, int, float)):
        return value
    # The path of the webhook is the secret with which it recognizes the API server.
    is_webhook_path = name == "path" and "namespace" in parent
    is_foreign = name == "args" and parent.get("name") not in OWN_CONTAINERS
    is_credential = isinstance(value, str) and CREDENTIAL_NAME.search(name)
    if name in KEY_FIELDS or name in FREE_FIELDS or is_webhook_path or is_foreign or is_credential:
        return REMOVED
    if name.lower().endswith("annotations") and isinstance(value, dict):
        return {key: annotation(key, str(value[key])) for key in value}
    if name == "env" and isinstance(value, list):
        return [variable(entry) for entry in value]
    if name == "terminated" and isinstance(value, dict) and "message" in value:
        # A container writes this message itself, or it is the end of the container's log.
        return document({**value, "message": REMOVED})
    return document(value)


def annotation(key: str, value: str) -> str:
    return text(value) if KEPT_ANNOTATION.match(key) and PLAIN_VALUE.fullmatch(value) else REMOVED


def variable(entry: Any) -> Any:
    if isinstance(entry, dict) and "value" in entry and entry.get("name") not in KEPT_VARIABLES:
        return {**entry, "value": REMOVED}
    return document(entry)


def lines(content: str) -> str:
    """Redacts a log or a page of metrics."""
    return "\n".join(line(one) for one in content.split("\n"))


def line(content: str) -> str:
    try:
        record = json.loads(content) if content.startswith("{") else None
    except ValueError:
        record = None
    return text(content) if record is None else json.dumps(document(record))
