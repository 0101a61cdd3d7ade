"""The release that a node announces, and whether a program can use that node.

Nodes are upgraded first. So a program never meets an older node in a correct deploy, and has no fallback for one.
"""

from __future__ import annotations

import re
from typing import Final

from orbit.protocol.json.members import read_text

VERSION: Final = "0.15.0"
"""The release of this code. The package's metadata would name that of the files, which a deploy can have replaced."""

_LAST_UNANNOUNCED: Final = "0.13.0"
_TEXT_MAX: Final = 64
_RELEASE: Final = re.compile(r"([0-9]{1,9})\.([0-9]{1,9})\.[0-9]{1,9}")


def parse_version(value: object, path: str) -> str:
    """Read the version in a welcome. Raises InvalidValue."""
    return read_text(value, path, most=_TEXT_MAX)


def why_too_old(announced: str | None, own: str = VERSION) -> str | None:
    """Return a sentence with both versions if the node has an earlier minor release than `own`, or announces none.

    Only the numbers of `announced` are repeated, because it is a text from the other side.
    """
    node, program = _RELEASE.match(announced or ""), _RELEASE.match(own)
    assert program is not None, "a release begins with three numbers"
    if node is not None and (int(node[1]), int(node[2])) >= (int(program[1]), int(program[2])):
        return None
    found = f"{_LAST_UNANNOUNCED} or older" if node is None else node[0]
    return f"the Orbit node has version {found}, but this program has {own}"
