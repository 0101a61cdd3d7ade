"""A backlog with one UPDATE of the user's table for each event: the receiver with a handler, compared with a plain
SQLAlchemy inbox that takes one transaction for each event."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

import sqlalchemy

from bench.inbox import running_inbox

if TYPE_CHECKING:
    from bench.harness.rounds import Run

CALLERS: Final = 256
CONNECTIONS: Final = 4
"""Both are those of `receiver consume`."""


def measure(run: Run) -> None:
    """Compare. Both sides write the same rows, except in the last case: there the reference keeps no views."""
    run.uses("SQLAlchemy", sqlalchemy.__version__)
    with running_inbox(run, agent="handler") as inbox:
        for way, views in (("text", True), ("Core", True), ("ORM", True), ("Core", False)):
            run.compare(
                way if views else f"{way}, reference without views",
                inbox.handler(run.scaled(5_000, least=CALLERS), CALLERS, way),
                inbox.plain(run.scaled(2_000, least=32), CONNECTIONS, way, views=views),
            )
