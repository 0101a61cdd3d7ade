"""Write the parts of a suggested command so that it can be pasted into a POSIX shell."""

from __future__ import annotations

import shlex


def option(name: str, value: str) -> str:
    """Return an option with a value that can be any text, such as a key."""
    # As a word of its own, -x looks like another option, and zsh replaces =x with the path of a program.
    return f"{name}{'=' if value.startswith(('-', '=')) else ' '}{shlex.quote(value)}"
