"""Refuse a node of an earlier release."""

from __future__ import annotations

from orbit.protocol.version import why_too_old
from orbit.runtime import advice
from orbit.sdk.errors import NodeTooOld


def check_version(announced: str | None) -> None:
    """Raise NodeTooOld unless this program can use a node with this `version` in its welcome or its permissions."""
    if (reason := why_too_old(announced)) is None:
        return
    if advice.embedded:  # the node is a child of this process, and was started from the files that are there now
        raise NodeTooOld(f"{reason}. An earlier release was installed while this program ran, so restart it")
    raise NodeTooOld(f"{reason}. Run `orbit-admin migrate`, and upgrade all of Orbit's nodes first")
