"""Choose the tables of an embedded Orbit in somebody else's process, whose environment is not ours to change.

This is not a part of `layout`, because the import of that module settles the choice.
"""

from __future__ import annotations

_chosen: str | None = None


def settle(wanted: str) -> str:
    """Return the layout of this process. The first caller decides."""
    global _chosen  # noqa: PLW0603 - the compiled statements belong to the process
    _chosen = _chosen or wanted
    return _chosen
