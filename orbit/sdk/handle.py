"""A submitted task: wait for its result, or cancel it."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from typing import Any, TypeAlias, TypeVar, overload

import msgspec

from orbit.protocol.http.tasks import Task, TaskState
from orbit.protocol.json.decoding import Decoder
from orbit.sdk.errors import TaskNotSucceeded, UnexpectedResult

T = TypeVar("T")
_OfTask: TypeAlias = Callable[[str], Awaitable[Task]]


class TaskHandle:
    """A task of this application. Get it from `OrbitClient.submit`, or from `OrbitClient.task` for a known id.

    `created` is false if the same key and task were submitted before, and None if this is not known. All methods are
    safe to cancel and to repeat. They raise HTTPError if Orbit refuses. Those that wait survive short outages.
    """

    def __init__(
        self, task_id: str, created: bool | None, *, read: _OfTask, cancel: _OfTask, until_over: _OfTask
    ) -> None:
        """Only for the SDK itself."""
        self.task_id = task_id
        self.created = created
        self._read = read
        self._cancel = cancel
        self._until_over = until_over

    def __repr__(self) -> str:
        return f"TaskHandle(task_id={self.task_id!r})"

    async def read(self) -> Task:
        """Return the current state of the task."""
        return await self._read(self.task_id)

    async def cancel(self) -> Task:
        """Cancel the task. If it is running, its worker is asked to stop."""
        return await self._cancel(self.task_id)

    async def wait(self, timeout: float | None = None) -> Task:  # noqa: ASYNC109 - what callers know from concurrent.futures
        """Return the task when it is over, whatever its outcome.

        Raises TimeoutError after `timeout` seconds. The task goes on.
        """
        async with asyncio.timeout(timeout):
            return await self._until_over(self.task_id)

    @overload
    async def result(self, *, timeout: float | None = None) -> Any: ...  # noqa: ASYNC109

    @overload
    async def result(self, type: type[T], *, timeout: float | None = None) -> T: ...  # noqa: ASYNC109

    async def result(self, type: Any = Any, *, timeout: float | None = None) -> Any:  # noqa: A002, ASYNC109
        """Wait until the task has succeeded, and return what its function returned.

        `type` is a dataclass, a model or another type: the result is converted to it. Raises TaskNotSucceeded for
        every other outcome, UnexpectedResult if the result does not have the type, and TimeoutError after `timeout`
        seconds. The task goes on after a TimeoutError, so call this again to wait longer.
        """
        task = await self.wait(timeout)
        if task.state is not TaskState.SUCCEEDED:
            raise TaskNotSucceeded(task)
        data = b"null" if task.result is msgspec.UNSET else bytes(task.result)
        try:
            return Decoder(type).decode(data)
        except msgspec.ValidationError:
            pass  # its text can contain the result
        raise UnexpectedResult(self.task_id)
