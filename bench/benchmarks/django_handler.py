"""A backlog with one UPDATE of the user's table for each event: the receiver with a plain function, compared with a
plain Django inbox that takes one `atomic` for each event."""

from __future__ import annotations

from importlib.metadata import version
from typing import TYPE_CHECKING

from bench.benchmarks.handler import CALLERS, CONNECTIONS
from bench.harness.rounds import Side
from bench.inbox import running_inbox

if TYPE_CHECKING:
    from bench.harness.rounds import Run


def measure(run: Run) -> None:
    """Compare. Both sides write the same rows."""
    run.uses("Django", f"{version('Django')} with PyMySQL")
    with running_inbox(run, agent="django_handler") as inbox:
        for way in ("text", "ORM"):
            plain = inbox.plain(run.scaled(2_000, least=32), CONNECTIONS, way, views=True)
            ours = inbox.handler(run.scaled(4_000, least=CALLERS), CALLERS, way)
            run.compare(way, ours, Side("Django", plain.measure))
