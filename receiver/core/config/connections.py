"""Reads the limit of connections to the database, and divides it between a receiver and its embedded node. No I/O."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from orbit.mysql.allowance import Allowance
from orbit.protocol.embedded import CONNECTIONS as NODE_CONNECTIONS
from orbit.runtime.settings import Environment, SettingsError

if TYPE_CHECKING:
    from collections.abc import Mapping

CONNECTIONS_VARIABLE: Final = "RECEIVER_MAX_CONNECTIONS"
DEFAULT_EMBEDDED_CONNECTIONS: Final = 9 + NODE_CONNECTIONS
"""The default connection limit with an embedded Orbit: nine for the receiver, and the rest for the node.

The relay uses a spare connection to wait for the application's commits. With fewer than nine, there would be none to
spare.
"""
MIN_CONNECTIONS: Final = 2
"""A receiver needs one connection to write and one to read, and so does an embedded node."""
_VALID_CONNECTION_LIMITS: Final = range(MIN_CONNECTIONS, 1001)


def load_max_connections(variables: Mapping[str, str]) -> int | None:
    """Read RECEIVER_MAX_CONNECTIONS, or return None if it is not set."""
    text = Environment(variables).optional(CONNECTIONS_VARIABLE)
    if text is None:
        return None
    # The length is checked because `int` refuses a huge number of digits. None gets the usual error message.
    return check_connection_limit(int(text) if text.isdecimal() and len(text) < 9 else None, CONNECTIONS_VARIABLE)


def count_node_connections(limit: int | None) -> int:
    """Return how many connections an embedded node gets of the worker's `limit`, which is None by default.

    The receiver gets the larger half, because the application's code runs in its transactions. The node never gets
    more than it can use (NODE_CONNECTIONS). So of 10 connections it gets 4, and of 100 it gets 7.
    """
    return max(MIN_CONNECTIONS, min(NODE_CONNECTIONS, ((limit or DEFAULT_EMBEDDED_CONNECTIONS) - 1) // 2))


def make_allowance(limit: int | None, *, embedded: bool) -> Allowance:
    """Return the receiver's own connection limit, which is what an embedded node leaves of `limit`."""
    if not embedded:
        return Allowance(limit)
    return Allowance(max(MIN_CONNECTIONS, (limit or DEFAULT_EMBEDDED_CONNECTIONS) - count_node_connections(limit)))


def check_connection_limit(connections: object, source: str) -> int:
    if not isinstance(connections, int) or connections not in _VALID_CONNECTION_LIMITS:
        raise SettingsError(
            source, f"must be a whole number from {_VALID_CONNECTION_LIMITS[0]} to {_VALID_CONNECTION_LIMITS[-1]}"
        )
    return connections
