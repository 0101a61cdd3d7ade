"""A backlog with one UPDATE of the user's table for each event: the receiver with an async handler, compared with a
plain SQLAlchemy inbox that takes one transaction for each event."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

import sqlalchemy

from bench.inbox import running_inbox

if TYPE_CHECKING:
    from bench.harness.rounds import Run

ROUNDS: Final = 5
CALLERS: Final = 256
CONNECTIONS: Final = 4
"""Both are those of `receiver consume`."""


def measure(run: Run) -> None:
    """Compare. Both sides write the same rows, and the UPDATE is an SQL text."""
    run.uses("SQLAlchemy", sqlalchemy.__version__)
    with running_inbox(run, "handler") as inbox:
        run.compare(
            "text",
            inbox.handler(run.scaled(5_000, least=CALLERS), CALLERS, "text"),
            inbox.plain("SQLAlchemy", run.scaled(2_000, least=32), CONNECTIONS, "text"),
        )
