"""Read what the product prints."""

import json
import re

_WORD = r"(?:'[^']*'|[^\s'`;,.]|\.(?=\S))+"
_COMMAND = re.compile(rf"(?:: |[Rr]un `)((?:receiver|orbit) (?!consume)[a-z]{_WORD}(?: {_WORD})*)")
"""A command follows a colon or "run". It ends with its sentence or clause."""


def commands_in(text):
    return _COMMAND.findall(text)


def json_lines(output):
    """Return the objects that a command has printed, without its log."""
    objects = [json.loads(line) for line in output.splitlines() if line.startswith("{")]
    return [found for found in objects if "level" not in found]
