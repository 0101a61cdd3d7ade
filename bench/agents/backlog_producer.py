"""A Django project that commits many tasks at once. They are Celery's, unless it is given `django-tasks-db`."""

from __future__ import annotations

import asyncio
import sys
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from typing import Any, Final

import django
from django.db import transaction

from bench.harness.agent import serve

KEY_EVERY: Final = 10


def _send(path: str, tasks: int, seconds: float, keys: int) -> dict[str, Any]:
    """Send the tasks. The kinds take turns, and so do the keys, if there are any. Answer how many tasks have a key."""
    keyed = range(0, tasks, KEY_EVERY) if keys else range(0)
    with transaction.atomic():
        if sys.argv[1:] == ["django-tasks-db"]:
            from bench.peers.tasks_db_backlog import nap

            for number in range(tasks):
                nap.enqueue(path, number, seconds)
        else:
            from bench.peers.celery_backlog import TASKS

            for number in range(tasks):
                options = {"concurrency_key": f"account-{number // KEY_EVERY % keys}"} if number in keyed else {}
                TASKS[number % len(TASKS)].apply_async((path, number, seconds), **options)
    return {"keyed": len(keyed)}


def main() -> None:
    """Send until stdin closes."""
    django.setup()
    with ThreadPoolExecutor(1) as thread:

        async def send(**arguments: Any) -> dict[str, Any]:
            return await asyncio.wrap_future(thread.submit(partial(_send, **arguments)))

        asyncio.run(serve(send=send))


if __name__ == "__main__":
    main()
