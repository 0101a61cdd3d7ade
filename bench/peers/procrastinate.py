"""procrastinate on PostgreSQL: its database, and its application for its producer and its worker."""

from __future__ import annotations

import asyncio
import os
from contextlib import contextmanager
from importlib.metadata import version
from typing import TYPE_CHECKING, Any, Final

import procrastinate

from bench.peers.postgres import DSN_VARIABLE, running_postgres

if TYPE_CHECKING:
    from collections.abc import Iterator

    from bench.harness.rounds import Run
    from bench.harness.system import System

TASK: Final = "bench"
PAY: Final = "pay"


@contextmanager
def running_procrastinate(run: Run) -> Iterator[System]:
    """Start a PostgreSQL with procrastinate's tables for this run."""
    with running_postgres(run) as postgres:
        run.uses("procrastinate", version("procrastinate"))
        asyncio.run(_apply_schema(postgres.environ[DSN_VARIABLE]))
        yield postgres


def application(connections: int, dsn: str | None = None) -> Any:
    """Return an application with at most this number of connections. Open it before use."""
    connector = procrastinate.PsycopgConnector(
        conninfo=dsn or os.environ[DSN_VARIABLE], min_size=1, max_size=connections
    )
    return procrastinate.App(connector=connector)


async def _apply_schema(dsn: str) -> None:
    async with application(1, dsn).open_async() as app:
        await app.schema_manager.apply_schema_async()
