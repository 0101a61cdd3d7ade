"""An application that sends the tasks of the mix to django-tasks-db, and finds their results in its table."""

from __future__ import annotations

import asyncio
import os

import django

from bench.harness.work import run_mix


def main() -> None:
    """Submit until stdin closes."""
    os.environ["DJANGO_ALLOW_ASYNC_UNSAFE"] = "1"  # the event loop has nothing else to do, so a query may block it
    django.setup()
    # Models and tasks can only be imported after the setup.
    from django_tasks_db.models import DBTaskResult

    from bench.peers.tasks_db_mix import run_kind

    results = DBTaskResult.objects
    asyncio.run(run_mix(run_kind.enqueue, results.finished().count, results.successful().count))


if __name__ == "__main__":
    main()
