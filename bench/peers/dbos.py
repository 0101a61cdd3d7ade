"""DBOS on PostgreSQL. Its own tables and the application's are in one database, as those of an embedded Orbit are."""

from __future__ import annotations

from contextlib import contextmanager
from importlib.metadata import version
from typing import TYPE_CHECKING, Final

from bench.peers.postgres import running_postgres

if TYPE_CHECKING:
    from collections.abc import Iterator

    from bench.harness.rounds import Run
    from bench.harness.system import System

APPLICATION: Final = "bench"
QUEUE: Final = "credits"
WORKFLOW: Final = "credit"
SLOTS: Final = 8
POLL_S: Final = 0.05
"""A poll only fills the free slots, so with the default of 1 s the worker would take 8 tasks a second."""


@contextmanager
def running_dbos(run: Run) -> Iterator[System]:
    """Start a PostgreSQL and one worker, which creates the tables of DBOS. Both end with the context."""
    run.uses("DBOS", f"{version('dbos')}, worker_concurrency={SLOTS}, polling_interval_sec={POLL_S}, READ COMMITTED")
    with running_postgres(run) as system, system.agent("dbos_worker"):
        yield system
