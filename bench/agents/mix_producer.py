"""An application that sends the tasks of the mix, and finds their results in its own database."""

from __future__ import annotations

import asyncio
import os
from typing import Any

from sqlalchemy import create_engine, make_url, text

from bench.harness.work import run_mix
from bench.peers.celery_mix import TASKS

# Without a condition, InnoDB starts threads to count, which would take CPU time from the tasks.
STORED = text("SELECT COUNT(*) FROM receiver_task_views WHERE task_version > 0")
SUCCEEDED = text("SELECT COUNT(*) FROM receiver_task_views WHERE state = 'SUCCEEDED' AND result = 'true'")


def main() -> None:
    """Submit until stdin closes."""
    url = make_url(os.environ["ORBIT_RECEIVER_DSN"]).set(drivername="mysql+pymysql")
    with create_engine(url).connect() as connection:

        def count(query: Any) -> int:
            with connection.begin():
                return int(connection.scalar(query))

        asyncio.run(run_mix(lambda kind: TASKS[kind].delay({}), lambda: count(STORED), lambda: count(SUCCEEDED)))


if __name__ == "__main__":
    main()
