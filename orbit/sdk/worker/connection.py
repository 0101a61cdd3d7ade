"""A worker's connection: receive assignments, ask for permission to run them, and report their outcome.

The caller runs the task functions, renews the leases and reconnects. This module guarantees that each request is sent
at most once, that an unknown outcome is reported as unknown, and that memory stays limited.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Iterable
from dataclasses import replace
from types import TracebackType
from typing import Any, Final, Self, TypeAlias

from orbit.protocol.errors import InvalidValue
from orbit.protocol.json.values import Secret, new_id
from orbit.protocol.limits import Limits
from orbit.protocol.result import result_text
from orbit.protocol.session.body import Body
from orbit.protocol.session.machine import Push
from orbit.protocol.worker.assignment import Assignment, Cancellation
from orbit.protocol.worker.attempt import Attempt, Finish
from orbit.protocol.worker.frames import (
    PATH,
    SUBPROTOCOL,
    VOCABULARY,
    Capability,
    Capacity,
    Description,
    Hello,
    Welcome,
)
from orbit.protocol.worker.submission import Recall, Recalled, Submit, Submitted
from orbit.runtime import lease_clock
from orbit.sdk.errors import InvalidRequest, OrbitError, WorkerClosed, WorkerTimeout
from orbit.sdk.session.channel import Channel
from orbit.sdk.session.conversation import Conversation
from orbit.sdk.version import check_version
from orbit.sdk.worker.errors import lost, worker_error
from orbit.sdk.worker.lease import StartedTask, WorkerLease, WorkerResult, confirmed, confirmed_result, confirmed_start
from orbit.sdk.worker.unread import PushBuffer

WorkerRegistration: TypeAlias = Hello
"""The identity of a worker process. Create it once with `new_worker_registration`, and use it for every connection."""

_ASSIGN: Final = "task.assign"


def new_worker_registration(
    queue_id: str,
    capacity: int,
    capabilities: Iterable[Capability],
    *,
    cancellation_notifications: bool = False,
    concurrency_keys: bool = False,
) -> WorkerRegistration:
    """Create the identity and the secret of this process, for all its connections.

    Each process needs its own registration: a new connection ends the earlier session with the same one. `capacity`,
    from 1 to 1000, is the maximum for every later `WorkerConnection.capacity`. The 1 to 1000 capabilities are
    sorted. Raises InvalidRequest, also for a duplicate capability.
    """
    registration = Hello(
        instance_id=new_id(),
        instance_secret=Secret.new(),
        queue_id=queue_id,
        capacity=capacity,
        capabilities=tuple(sorted(capabilities)),
        cancellation_notifications=cancellation_notifications,
        concurrency_keys=concurrency_keys,
    )
    _check(registration)
    return registration


def new_worker_message_id() -> str:
    """Create the id for a new operation. To repeat an operation with an unknown outcome, use its old id."""
    return new_id()


class WorkerConnection:
    """One session of a worker, from `OrbitClient.dial_worker`. Use it in one event loop, with `async with`.

    The operations `capacity`, `start`, `renew`, `finish` and `resume` have a message id as their first argument. Each
    takes at most ten seconds, including the wait for its turn. They raise:

    - WorkerError: Orbit refused the operation; `code` gives the reason. With UNAVAILABLE and INTERNAL, the
      outcome is unknown.
    - InvalidRequest, WorkerBusy or DuplicateMessage: the operation was not sent, and the connection is still usable.
    - WorkerTimeout (after ten seconds), WorkerDisconnected, WorkerProtocolError, WorkerBackpressure or WorkerClosed:
      the connection has ended. The operation may have been carried out. Connect again with the same registration,
      `resume` the attempt, and repeat the operation with the same id and content.

    If an operation is cancelled before it was sent, nothing happens. After that, a cancellation ends the connection,
    and the outcome is unknown. Exceptions and their tracebacks contain no secrets, payloads or results.
    """

    def __init__(self, channel: Channel, registration: WorkerRegistration, limits: Limits) -> None:
        """Use an open channel. Do not call this yourself; use `OrbitClient.dial_worker`."""
        self._registration = registration
        self._limits = limits
        # The tasks that read the pushes must run before one of the queues is full.
        least = min(limits.assignment_buffer, limits.cancellation_buffer)
        self._conversation = Conversation(channel, VOCABULARY, limits, self._take, pushes_at_once=max(1, least // 2))
        self._assignments: PushBuffer[Assignment] = PushBuffer(
            "assignments", limits.assignment_buffer, lambda: self.error
        )
        self._cancellations: PushBuffer[Cancellation] = PushBuffer(
            "cancellations", limits.cancellation_buffer, lambda: self.error
        )
        self._welcome: Welcome | None = None
        self._reader = asyncio.create_task(self._read(), name="orbit-worker-reader")

    @classmethod
    async def dial(
        cls,
        open_channel: Callable[[str, str], Awaitable[Channel]],
        registration: WorkerRegistration,
        limits: Limits,
    ) -> Self:
        """Open a channel and send the hello, within `limits.handshake_s` in total. For `OrbitClient.dial_worker`."""
        _check(registration)
        until = asyncio.get_running_loop().time() + limits.handshake_s
        # The channel has the same time limit, and says what it tried.
        connection = cls(await open_channel(PATH, SUBPROTOCOL), registration, limits)
        failure: OrbitError
        try:
            async with asyncio.timeout_at(until):
                await connection._greet()
                return connection
        except BaseException as error:
            await connection.close()
            if not isinstance(error, OrbitError | TimeoutError):
                raise
            failure = worker_error(error) if isinstance(error, OrbitError) else WorkerTimeout("no welcome in time")
        raise failure

    def __repr__(self) -> str:
        return f"WorkerConnection(instance_id={self._registration.instance_id!r}, error={self.error!r})"

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        await self.close()

    @property
    def welcome(self) -> Welcome:
        """Orbit's answer to the hello. It does not change later."""
        assert self._welcome is not None, "dial only returns connections that have it"
        return self._welcome

    @property
    def error(self) -> OrbitError | None:
        """Why the connection has ended, or None while it is open.

        This is WorkerClosed after `close`, WorkerError if Orbit ended the session (for example with
        SESSION_FENCED), or WorkerBackpressure, WorkerProtocolError or WorkerDisconnected.
        """
        over = self._conversation.over
        # Without this, an exception that is raised several times would collect the frames of all places.
        return None if over is None else worker_error(over).with_traceback(None)

    async def done(self) -> None:
        """Wait until the connection has ended. `error` then has the reason. Safe to cancel."""
        await asyncio.wait([self._reader])

    async def close(self) -> None:
        """End the connection at once, within one second. Safe to repeat. Cancelling aborts the connection.

        This is not a drain. Operations in progress fail with WorkerClosed, and their outcomes are unknown. Orbit
        gives assigned tasks to other workers when their leases end.
        """
        self._end(WorkerClosed("closed by this side"))
        await self._conversation.close()
        await asyncio.wait([self._reader])

    async def capacity(
        self,
        message_id: str,
        *,
        sequence: int,
        capacity: int,
        drain: bool,
        groups: Iterable[int] = (),
        description: Description | None = None,
    ) -> Welcome:
        """Announce the maximum number of tasks that this worker holds, and renew the session for 45 seconds.

        This does not renew any lease. `sequence` starts at 1 on each connection and grows. The same one can be repeated
        with the same content. Tasks are assigned after the first answer. With zero, the worker gets no new tasks, but
        keeps those that it has. `drain` cannot be undone, not even on a new connection (STATE_CONFLICT).

        With sequence 1, `groups` can have a number for each of the registration's capabilities. These groups then take
        turns. `description` is only for the SDK itself.
        """
        body = Capacity(
            sequence=sequence, capacity=capacity, drain=drain, groups=tuple(groups), description=description
        )
        welcome: Welcome = await self._ask("worker.capacity", body, message_id)
        return welcome

    async def next_assignment(self) -> Assignment:
        """Wait for the next task. It is only reserved, and may run after `start` returns an execution deadline.

        Call this continuously: the ninth unread assignment ends the connection with WorkerBackpressure, and
        Orbit gives the tasks to other workers. After the connection has ended, this raises `error`, even if there
        are unread assignments. Safe to cancel: no assignment is lost.
        """
        return await self._assignments.next()

    async def next_cancellation(self) -> Cancellation:
        """Wait for the next request to cancel a task. Stop exactly this attempt's function, and report the outcome.

        This works like `next_assignment`, with at most 32 unread. Raises InvalidRequest if the registration did not ask
        for notifications. A notification can be lost with a connection; then `resume` and `renew` return the request.
        """
        if not self._registration.cancellation_notifications:
            raise InvalidRequest("cancellation_notifications: the registration does not ask for them")
        return await self._cancellations.next()

    async def start(self, message_id: str, attempt: Attempt) -> WorkerResult:
        """Ask for permission to run. The task function may only run until `lease.execution_deadline()` of the answer.

        Do not use the receipt for this decision, because it may be an old one. After RATE_LIMITED, repeat the request
        with the same id while the lease lasts.
        """
        return await self._command("task.start", attempt, message_id)

    async def renew(self, message_id: str, attempt: Attempt) -> WorkerResult:
        """Extend the lease. Each renewal needs a new message id; an old id only returns the old receipt.

        Do not restart a task function that was stopped at its deadline, whatever the answer says.
        """
        return await self._command("task.renew", attempt, message_id)

    async def finish(self, message_id: str, report: Finish) -> WorkerResult:
        """Report the outcome of an attempt. With APPLIED, the report counts; with EVIDENCE_ONLY, it was only stored.

        `report.result` is JSON text, not null, with at most 256 KiB as canonical text and 28 levels. Numbers keep their
        text. Otherwise, this raises InvalidRequest, and nothing is sent.
        """
        return await self._command("task.finish", _checked(report), message_id)

    async def resume(self, message_id: str, attempt: Attempt) -> WorkerLease:
        """Return the current lease of an attempt from an earlier connection. Allowed before the first `capacity`."""
        called_at = lease_clock.now()
        lease = await self._ask("worker.resume", attempt, message_id)
        return confirmed(lease, called_at, self._limits.local_margin_s)

    async def _command(self, name: str, body: Body, message_id: str) -> WorkerResult:
        called_at = lease_clock.now()
        result = await self._ask(name, body, message_id)
        return confirmed_result(result, called_at, self._limits.local_margin_s)

    async def _ask(self, name: str, body: Body, message_id: str) -> Any:
        failure = self.error
        if failure is None:
            # Raise the new exception outside of the `except` block, because the old one's frames contain the sent data.
            try:
                return await self._conversation.request(name, body, message_id)
            except OrbitError as error:
                # If the whole session has ended, this was not an answer to this request.
                failure = lost(error) if error is self._conversation.over else worker_error(error)
        raise failure

    async def _greet(self) -> None:
        self._welcome = await self._conversation.hello(self._registration)
        check_version(self.welcome.version)

    async def _read(self) -> None:
        try:
            await self._conversation.read()
        except OrbitError as error:
            self._end(error)
            await self._conversation.close()

    def _take(self, push: Push) -> None:
        if push.type == _ASSIGN:
            self._assignments.put(push.body)
        else:
            self._cancellations.put(push.body)

    def _end(self, reason: OrbitError) -> None:
        self._conversation.end(reason)
        self._assignments.end()
        self._cancellations.end()


async def submit_through(
    connection: WorkerConnection, message_id: str, submit: Submit
) -> tuple[str, StartedTask | None]:
    """Return a new task's id, and the task if it was started. Raises as `finish` does."""
    called_at, margin_s = lease_clock.now(), connection._limits.local_margin_s  # noqa: SLF001 - hidden from users only
    answer: Submitted = await connection._ask("task.submit", submit, message_id)  # noqa: SLF001
    return answer.task_id, confirmed_start(answer.next, called_at, margin_s)


async def recall_through(connection: WorkerConnection, message_id: str, submit_id: str) -> StartedTask | None:
    """Return the task that a submission without an answer has started."""
    called_at, margin_s = lease_clock.now(), connection._limits.local_margin_s  # noqa: SLF001 - hidden from users only
    answer: Recalled = await connection._ask("task.recall", Recall(message_id=submit_id), message_id)  # noqa: SLF001
    return confirmed_start(answer.next, called_at, margin_s)


def _check(registration: WorkerRegistration) -> None:
    try:
        Hello.parse(registration.to_body(), "registration")
    except InvalidValue as error:
        failure = InvalidRequest(str(error))
    else:
        return
    raise failure


def _checked(report: Finish) -> Finish:
    """Return the report with the canonical text of its result. Raises InvalidRequest without quoting the result."""
    if report.result is None:
        return report
    try:
        return replace(report, result=result_text(report.result.encode(), "result"))
    except UnicodeEncodeError:
        failure = InvalidRequest("result: is not strict JSON: half of a surrogate pair")
    except InvalidValue as error:
        failure = InvalidRequest(str(error))
    raise failure
