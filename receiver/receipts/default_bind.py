"""Finds the engine of a SQLAlchemy session to which `once` and `first_time` write their own rows.

A session can have several engines (binds), such as one for each model, or a primary and a replica.
"""

from __future__ import annotations

from typing import Any, Final

from sqlalchemy import Connection, Engine, table
from sqlalchemy.exc import UnboundExecutionError

_SAMPLE_WRITE: Final = table("receiver_receipts").insert()
"""Passed to `get_bind`, so that a session that sends reads to a replica chooses its primary. It is never executed."""


class AmbiguousBind(TypeError):
    """A session has no default engine, and has either several other engines or none."""


def bind_of(session: Any) -> Engine | Connection:
    """Return the session's default engine, or else its only one. Raises AmbiguousBind."""
    try:
        bind: Engine | Connection = session.get_bind(mapper=None, clause=_SAMPLE_WRITE)
    except UnboundExecutionError:
        # SQLAlchemy 2.0 has no public attribute for a session's engines.
        binds = session.binds if hasattr(session, "binds") else session._Session__binds  # noqa: SLF001 - in 2.0
        if len(set(binds.values())) != 1:
            raise AmbiguousBind(
                "cannot tell the session's engine; give it the one for the receiver's database as `bind`"
            ) from None
        (bind,) = set(binds.values())
    return bind
