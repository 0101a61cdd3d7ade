"""Sends the tasks of `once`. Its variables say where: to DBOS, to Redis, or else to Orbit."""

from __future__ import annotations

import asyncio
import os
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from functools import partial
from typing import TYPE_CHECKING, Any, Protocol

from bench.harness.agent import serve
from bench.harness.arrivals import arrivals
from bench.peers import REDIS_VARIABLE
from bench.peers.dbos import QUEUE, WORKFLOW
from bench.peers.postgres import DSN_VARIABLE

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator
    from contextlib import AbstractContextManager


class Queue(Protocol):
    """What differs between the sides."""

    def send(self, kind: str, /, *arguments: object) -> None:
        """Send one task. It is on the disk when this returns."""

    def holding(self) -> AbstractContextManager[Callable[..., None]]:
        """Yield a function like `send`, whose tasks all become visible at the end of the context."""


class Orbit:
    """Celery with the outbox, which holds tasks back until their transaction commits."""

    def __init__(self) -> None:
        import django

        django.setup()
        from bench.peers.celery_once import TASKS

        self._tasks = TASKS

    def send(self, kind: str, *arguments: object) -> None:
        """See `Queue`."""
        self._tasks[kind].delay(*arguments)

    @contextmanager
    def holding(self) -> Iterator[Callable[..., None]]:
        """See `Queue`."""
        from django.db import transaction

        with transaction.atomic():
            yield self.send


class Redis(Orbit):
    """Celery on Redis. A backlog is sent to another list, which then gets the name of the worker's queue."""

    @contextmanager
    def holding(self) -> Iterator[Callable[..., None]]:
        """See `Queue`."""
        import redis

        with redis.from_url(os.environ[REDIS_VARIABLE]) as server:
            yield lambda kind, *arguments: self._tasks[kind].apply_async(arguments, queue="held")
            server.rename("held", "celery")


class Dbos:
    """The client that DBOS has for programs that run no workflows. It has only one kind of task."""

    def __init__(self) -> None:
        from dbos import DBOSClient
        from sqlalchemy import create_engine, make_url

        self._client = DBOSClient(system_database_url=os.environ[DSN_VARIABLE])
        self._engine = create_engine(make_url(os.environ[DSN_VARIABLE]).set(drivername="postgresql+psycopg"))
        self._options = {"queue_name": QUEUE, "workflow_name": WORKFLOW}

    def send(self, _kind: str, *arguments: object) -> None:
        """See `Queue`."""
        self._client.enqueue(self._options, *arguments)

    @contextmanager
    def holding(self) -> Iterator[Callable[..., None]]:
        """See `Queue`."""
        with self._engine.begin() as connection:
            yield lambda _kind, *arguments: self._client.enqueue_in_transaction(connection, self._options, *arguments)


class Producer:
    """The agent's commands."""

    def __init__(self, queue: Queue) -> None:
        self._queue = queue
        self._held = ExitStack()

    def send(self, kind: str, path: str, batch: int, tasks: int, rate: float) -> dict[str, Any]:
        """Send tasks at random times. Answer with the time just before each call."""
        sent = []
        for number in arrivals(tasks, rate):
            sent.append(time.monotonic())
            self._queue.send(kind, path, batch, number)
        return {"sent": sent}

    def hold(self, kind: str, path: str, batch: int, tasks: int) -> dict[str, Any]:
        """Send tasks that no worker sees until `release`."""
        send = self._held.enter_context(self._queue.holding())
        for number in range(tasks):
            send(kind, path, batch, number)
        return {}

    def release(self) -> dict[str, Any]:
        """Make all held tasks visible. Answer with the time just before."""
        released = time.monotonic()
        self._held.close()
        return {"released": released}

    def steps(self, path: str, count: int) -> dict[str, Any]:
        """Send the task that runs and then skips so many steps."""
        self._queue.send("steps", path, count)
        return {}


def _queue() -> Queue:
    if DSN_VARIABLE in os.environ:
        return Dbos()
    return Redis() if REDIS_VARIABLE in os.environ else Orbit()


def main() -> None:
    """Send until stdin closes. All commands run in one thread, because Django's transaction belongs to a thread."""
    producer = Producer(_queue())
    with ThreadPoolExecutor(1) as thread:

        async def in_thread(command: Callable[..., dict[str, Any]], **arguments: Any) -> dict[str, Any]:
            return await asyncio.wrap_future(thread.submit(command, **arguments))

        commands = (producer.send, producer.hold, producer.release, producer.steps)
        asyncio.run(serve(**{command.__name__: partial(in_thread, command) for command in commands}))


if __name__ == "__main__":
    main()
