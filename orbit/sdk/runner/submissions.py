"""Submit tasks through a worker's own connection, so that one transaction accepts, assigns and starts each of them.

A task only starts at the worker's request, so a frozen worker is never given one that would later need a review.
"""

from __future__ import annotations

import asyncio
from concurrent.futures import Future
from contextlib import suppress
from typing import TYPE_CHECKING

from orbit.protocol.json.values import new_id
from orbit.runtime import lease_clock
from orbit.sdk.runner.link import GaveUp, PermanentRefusal
from orbit.sdk.runner.rules import RequestType
from orbit.sdk.worker.connection import recall_through, submit_through

if TYPE_CHECKING:
    from collections.abc import Callable

    from orbit.protocol.worker.submission import Submit
    from orbit.sdk.runner.link import Link
    from orbit.sdk.worker.connection import WorkerConnection
    from orbit.sdk.worker.lease import StartedTask


class Submissions:
    """The submissions that are under way. Each may bring a started task, so it counts as one until it is answered.

    Only `offer` and the number of `tasks` are for other threads.
    """

    def __init__(
        self,
        link: Link,
        *,
        wants_task: Callable[[], bool],
        take_started: Callable[[StartedTask, float], None],
        ended: Callable[[asyncio.Task[None]], None],
    ) -> None:
        """`take_started` gets a started task, and the time at which the worker has asked for it."""
        self._link = link
        self._wants_task = wants_task
        self._take_started = take_started
        self._ended = ended
        self._loop = asyncio.get_running_loop()
        self.tasks: set[asyncio.Task[None]] = set()
        """There are at most as many as the worker has slots."""

    def offer(self, submit: Submit) -> Future[str | None]:
        """Try once to submit a task, and return a future for its id.

        The result is None if the submission was not sent, was refused or got no answer. The caller should then submit
        the task by HTTP, which also reports the reason for a refusal.

        Cancelling the future changes nothing. It may never get a result if the worker is just ending.
        """
        answer: Future[str | None] = Future()
        answer.set_running_or_notify_cancel()
        try:
            self._loop.call_soon_threadsafe(self._begin, submit, answer)
        except RuntimeError:  # the loop is closed
            answer.set_result(None)
        return answer

    def _begin(self, submit: Submit, answer: Future[str | None]) -> None:
        if not self._wants_task():
            answer.set_result(None)
            return
        task = asyncio.create_task(self._submit(submit, answer), name="orbit-runner-submission")
        self.tasks.add(task)
        task.add_done_callback(self.tasks.discard)
        task.add_done_callback(self._ended)

    async def _submit(self, submit: Submit, answer: Future[str | None]) -> None:
        """Send the submission. If its answer is lost, only ask whether it has started a task.

        It is not sent again, because an operator may have given the task up by then.

        If this is cancelled, Orbit decides about the attempt.
        """
        message_id = new_id()

        async def send(connection: WorkerConnection) -> None:
            called_at, is_repeated = lease_clock.now(), answer.done()
            task_id = None
            try:
                if is_repeated:
                    started = await recall_through(connection, new_id(), message_id)
                else:
                    task_id, started = await submit_through(connection, message_id, submit)
                if started is not None:
                    self._take_started(started, called_at)
            finally:
                if not is_repeated:
                    answer.set_result(task_id)

        def give_up(unsure: bool) -> bool:
            return not unsure and (answer.done() or not self._link.is_open)

        try:
            with suppress(PermanentRefusal, GaveUp):
                await self._link.ask(RequestType.START, send, give_up=give_up)
        finally:
            if not answer.done():
                answer.set_result(None)
