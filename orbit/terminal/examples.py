"""Examples at the end of a command's help."""

from __future__ import annotations


def examples(*commands: str) -> str:
    """Return the `epilog` of a command. A test checks that these commands and options exist."""
    return "\b\n" + "\n".join(("Examples:", *(f"  {command}" for command in commands)))
