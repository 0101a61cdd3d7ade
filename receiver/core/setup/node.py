"""Check at the start of a command that Orbit's node answers, and is not older than this program."""

from __future__ import annotations

from typing import Final

from orbit.sdk import HTTPError, InvalidResponse, OrbitClient, TransportError
from orbit.sdk.version import check_version

_UNAVAILABLE_STATUSES: Final = frozenset({502, 503, 504})
"""With these statuses, Orbit or a proxy in front of it says that Orbit is not available now."""


def is_outage(error: Exception) -> bool:
    """Whether nobody has answered, or the answer is that Orbit is not available."""
    if isinstance(error, HTTPError | InvalidResponse):
        return error.status in _UNAVAILABLE_STATUSES
    return isinstance(error, TransportError)


async def check_node(client: OrbitClient) -> None:
    """Raise NodeTooOld, or another OrbitError without an answer. It needs no permission. Safe to cancel."""
    check_version((await client.get_permissions()).version)
