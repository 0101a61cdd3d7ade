"""A backlog with one UPDATE of the user's table for each event: the receiver with a plain function, compared with a
plain Django inbox that takes one `atomic` for each event."""

from __future__ import annotations

from importlib.metadata import version
from typing import TYPE_CHECKING, Final

from bench.benchmarks.handler import CALLERS, CONNECTIONS
from bench.inbox import running_inbox

if TYPE_CHECKING:
    from bench.harness.rounds import Run

ROUNDS: Final = 5


def measure(run: Run) -> None:
    """Compare. Both sides write the same rows."""
    run.uses("Django", f"{version('Django')} with PyMySQL")
    with running_inbox(run, "django_handler") as inbox:
        for way in ("text", "ORM"):
            run.compare(
                way,
                inbox.handler(run.scaled(3_000, least=CALLERS), CALLERS, way),
                inbox.plain("Django", run.scaled(1_500, least=32), CONNECTIONS, way),
            )
