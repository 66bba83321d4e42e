"""`kubectl undb`: runs `undb` commands, opens the console and collects support bundles, all through kubectl."""

import sys

if sys.version_info < (3, 15):  # noqa: UP036
    found = sys.version.split()[0]
    print(f"kubectl undb: the plugin needs Python 3.15 or newer, but python3 on PATH is {found}", file=sys.stderr)
    sys.exit(9)  # Exit.UNSUPPORTED, whose module an older Python cannot import
