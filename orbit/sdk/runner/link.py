"""A runner's connection: connect, resume attempts, announce the capacity, receive messages, and reconnect.

All operations on attempts go through `Link.ask`, which works across connections: it waits for a connection on which all
attempts were resumed, and repeats the same message until there is an answer.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Awaitable, Callable, Coroutine, Sequence
from typing import Any, Final, NoReturn, Protocol, TypeVar

from orbit.protocol.backoff import reconnect_delay
from orbit.protocol.errors import ErrorCode
from orbit.protocol.json.values import new_id
from orbit.protocol.limits import Limits
from orbit.protocol.worker.assignment import Assignment, Cancellation
from orbit.protocol.worker.attempt import Attempt
from orbit.protocol.worker.frames import Description
from orbit.runtime import lease_clock
from orbit.runtime.progress import watched
from orbit.sdk.errors import OrbitError, WorkerDisconnected, WorkerError, WorkerProtocolError
from orbit.sdk.runner.health import HealthTracker
from orbit.sdk.runner.rules import AGAIN_MAX_S, DEFECTS_MAX, NextStep, RequestType, after, is_defect
from orbit.sdk.session.changes import Changes
from orbit.sdk.session.supervise import SETTLED_S, Timing, supervise, together
from orbit.sdk.worker.connection import WorkerConnection
from orbit.sdk.worker.lease import WorkerLease

HEARTBEATS_IN_FLIGHT: Final = 1
RENEWALS_SHARE: Final = 4
"""This share of the operations in flight is reserved for renewals and resumptions, and the rest for starts and reports.
So neither kind can block the other, and the heartbeat always has its own slot."""

VIOLATIONS_MAX: Final = 5
"""The worker stops if so many sessions in a row have ended soon because a message violated the protocol."""

_log = logging.getLogger(__name__)

T = TypeVar("T")


class ResumableAttempt(Protocol):
    """An attempt that a new connection must resume."""

    @property
    def attempt(self) -> Attempt:
        """The attempt with its secret."""

    def granted(self, lease: WorkerLease) -> None:
        """Called with the current lease."""

    def lost(self) -> None:
        """Called if Orbit does not know the attempt any more."""


class Holder(Protocol):
    """The owner of the attempts."""

    @property
    def room(self) -> int:
        """The capacity to announce."""

    @property
    def draining(self) -> bool:
        """Whether the worker wants no more tasks."""

    def has_leases(self) -> bool:
        """Return whether an attempt has a lease that is lost unless Orbit answers in time."""

    def known(self) -> Sequence[ResumableAttempt]:
        """Return the attempts that are not over."""

    def take(self, assignment: Assignment) -> None:
        """Called for each assignment. Must not raise."""

    def cancel(self, cancellation: Cancellation) -> None:
        """Called for each request to cancel. Must not raise."""


class PermanentRefusal(Exception):
    """An operation was permanently refused. `then` says whether Orbit may accept another report."""

    def __init__(self, then: NextStep, code: str) -> None:
        super().__init__(then, code)
        self.then = then
        self.code = code


class GaveUp(Exception):
    """An operation was not tried again, because the caller gave up."""


class Link:
    """The runner's sessions, one after the other. `run()` must run while it is used."""

    def __init__(
        self,
        dial: Callable[[], Awaitable[WorkerConnection]],
        holder: Holder,
        changes: Changes,
        *,
        limits: Limits,
        timing: Timing,
        health_tracker: HealthTracker,
        has_new_token: Callable[[], bool],
        groups: tuple[int, ...] = (),
        description: Description | None = None,
    ) -> None:
        """`changes` belongs to the holder. After each change, the link reads its capacity and attempts again."""
        self._dial = dial
        self._groups = groups
        self._description = description
        self._has_new_token = has_new_token
        self._holder = holder
        self._limits = limits
        self._timing = timing
        self._health_tracker = health_tracker
        self._changes = changes
        self.sessions = 0
        self._open: WorkerConnection | None = None  # the connection, after all attempts were resumed
        self._unwelcomed = False  # a hello was sent but not answered, so it may still arrive
        self._spoiled: OrbitError | None = None  # why the session must end, although the connection is open
        self._violations = 0
        self._announced: tuple[int, bool] | None = None
        self._offered = False  # a capacity was sent, so there may be assignments
        others = max(2, limits.control_in_flight - HEARTBEATS_IN_FLIGHT)
        renewals = max(1, others // RENEWALS_SHARE)
        self._renewals = asyncio.Semaphore(renewals)
        self._commands = asyncio.Semaphore(others - renewals)

    @property
    def is_open(self) -> bool:
        """Whether an operation would be sent now."""
        return self._open is not None

    @property
    def drained(self) -> bool:
        """Whether Orbit has confirmed the drain on this connection, or has never had a reason to send a task."""
        return not self._offered or (self._announced is not None and self._announced[1])

    async def run(self) -> None:
        """Keep a session open. Only raises permanent errors. Cancelling closes the connection."""
        await supervise(
            self._session,
            timing=self._timing,
            waiting=self._report_wait,
            has_new_token=self._has_new_token,
            has_leases=self._holder.has_leases,
        )

    async def ask(
        self,
        request_type: RequestType,
        operation: Callable[[WorkerConnection], Awaitable[T]],
        *,
        give_up: Callable[[bool], bool],
        until: float | None = None,
    ) -> T:
        """Carry out an operation and return its answer, if necessary over several connections.

        `give_up(unsure)` is called before each try and after each change. `unsure` is true if an earlier try may have
        been carried out. Before the first such try, it is also called at `until`. Raises PermanentRefusal and
        GaveUp. Cancelling this during a try ends the connection.
        """
        gate = self._commands if request_type in (RequestType.START, RequestType.FINISH) else self._renewals
        failures, defects, unsure = 0, 0, False

        def tired() -> bool:
            return give_up(unsure)

        def tired_at() -> float | None:
            return None if unsure else until

        while True:
            await self._changes.until(lambda: self._open is not None or tired(), tired_at)
            async with gate:
                connection = self._open
                if tired():
                    raise GaveUp
                if connection is None:
                    continue
                try:
                    return await operation(connection)
                except OrbitError as error:
                    defects += is_defect(error)
                    then = after(request_type, error, defects)
                    code = error.code if isinstance(error, WorkerError) else type(error).__name__
                    if then is NextStep.RECONNECT:
                        self._leave(connection, error)
            unsure = unsure or then in (NextStep.UNSURE, NextStep.RECONNECT)
            if then in (NextStep.GIVE_UP, NextStep.REPLACE):
                raise PermanentRefusal(then, code)
            if then is not NextStep.RECONNECT:
                wait_s = min(AGAIN_MAX_S, reconnect_delay(failures, self._timing.jitter()))
                failures += 1
                await self._changes.until(tired, lease_clock.now() + wait_s)

    def _leave(self, connection: WorkerConnection, error: OrbitError) -> None:
        """Use a connection no more after one of its operations has failed."""
        if self._open is connection:
            self._open = None
            self._spoiled = connection.error or error
            self._changes.notify()

    def _report_wait(self, error: OrbitError, delay: float) -> None:
        _log.warning("worker: %s: %s; reconnecting in %.1f s", type(error).__name__, error, delay)

    @watched("worker")
    async def _session(self, welcomed: Callable[[], None]) -> None:
        try:
            connection = await self._dial()
        except WorkerDisconnected:
            self._unwelcomed = True
            raise
        try:
            welcomed()
            self._health_tracker.welcomed()
            self.sessions += 1
            begun = lease_clock.now()
            await together(self._until_over(connection), self._until_spoiled(), self._converse(connection))
        except WorkerError as error:
            if error.code != ErrorCode.SESSION_FENCED:
                raise
            raise self._fenced(error) from None
        except WorkerProtocolError as error:
            # Both sides support the protocol, because there was a welcome. Perhaps something between them has changed
            # or repeated one message. The running attempts can go on with the next session.
            self._violations = 1 if lease_clock.now() - begun >= SETTLED_S else self._violations + 1
            if self._violations >= VIOLATIONS_MAX:
                raise
            raise WorkerDisconnected(str(error)) from None
        finally:
            self._open = self._spoiled = self._announced = None
            self._health_tracker.lost()
            self._changes.notify()
            await connection.close()

    def _fenced(self, error: WorkerError) -> OrbitError:
        """Decide why this session was replaced: by a late hello of this process, or by another process."""
        if self._unwelcomed:
            self._unwelcomed = False
            return WorkerDisconnected("a newer session has begun, perhaps from a late hello of this process")
        _log.error("worker: another process uses the same registration and has replaced this one; stopping")
        return error

    async def _until_over(self, connection: WorkerConnection) -> NoReturn:
        await connection.done()
        assert connection.error is not None, "the reader always ends with a reason"
        raise connection.error

    async def _until_spoiled(self) -> NoReturn:
        await self._changes.until(lambda: self._spoiled is not None)
        assert self._spoiled is not None
        raise self._spoiled

    async def _converse(self, connection: WorkerConnection) -> None:
        known = self._holder.known()
        if known:
            await together(*(self._resume(connection, attempt) for attempt in known))
        self._open = connection
        self._changes.notify()
        _log.info("worker: connected, %d attempts resumed", len(known))
        await self._all_of(
            {
                "heartbeat": self._keep_capacity(connection),
                "assignments": _listen(connection.next_assignment, self._holder.take),
                "cancellations": _listen(connection.next_cancellation, self._holder.cancel),
            }
        )

    async def _all_of(self, parts: dict[str, Coroutine[Any, Any, NoReturn]]) -> NoReturn:
        """Run the tasks of a session until one of them ends. Then end the others and raise the reason.

        The session also ends if only one of them is cancelled. Otherwise, it would seem to work but receive nothing.
        """
        tasks = [asyncio.create_task(part, name=f"orbit-runner-{name}") for name, part in parts.items()]
        try:
            done, _ = await asyncio.wait(tasks, return_when=asyncio.FIRST_COMPLETED)
        finally:
            for task in tasks:
                task.cancel()
            await asyncio.wait(tasks)
            failures = [task.exception() for task in tasks if not task.cancelled()]
        for name, task in zip(parts, tasks, strict=True):
            if task in done and task.cancelled():
                self._health_tracker.deafened(name)
                raise WorkerDisconnected(f"the session's task for {name} has ended unexpectedly")
        raise next(failure for failure in failures if failure is not None)

    async def _resume(self, connection: WorkerConnection, known: ResumableAttempt) -> None:
        failures, defects = 0, 0
        while True:
            try:
                async with self._renewals:
                    lease = await connection.resume(new_id(), known.attempt)
            except OrbitError as error:
                defects += is_defect(error)
                then = after(RequestType.RESUME, error, defects)
                if then is NextStep.RECONNECT:
                    raise
            else:
                known.granted(lease)
                return
            if then is NextStep.GIVE_UP:
                # If Orbit cannot answer, the last known lease is valid until it ends.
                if defects < DEFECTS_MAX:
                    known.lost()
                return
            await self._wait(failures)
            failures += 1

    @watched("worker")
    async def _keep_capacity(self, connection: WorkerConnection) -> NoReturn:
        """Announce the capacity at the start, after each change, and regularly as a heartbeat."""
        sequence = 0
        while True:
            sequence += 1
            now = self._now()
            self._offered = self._offered or now[0] > 0
            await self._announce(connection, sequence, now)
            self._announced = now
            self._health_tracker.acknowledged()
            self._changes.notify()
            beat = lease_clock.now() + self._limits.heartbeat_s
            await self._changes.until(lambda: self._now() != self._announced, beat)

    def _now(self) -> tuple[int, bool]:
        draining = self._holder.draining
        return 0 if draining else self._holder.room, draining

    async def _announce(self, connection: WorkerConnection, sequence: int, now: tuple[int, bool]) -> None:
        message_id, failures = new_id(), 0
        groups, description = (self._groups, self._description) if sequence == 1 else ((), None)
        while True:
            try:
                await connection.capacity(
                    message_id, sequence=sequence, capacity=now[0], drain=now[1], groups=groups, description=description
                )
            except WorkerError as error:
                # If Orbit cannot reach its database, the session and the running handlers continue.
                if after(RequestType.RENEW, error) is not NextStep.UNSURE:
                    raise
            else:
                return
            await self._wait(failures)
            failures += 1

    async def _wait(self, failures: int) -> None:
        await self._timing.sleep(min(AGAIN_MAX_S, reconnect_delay(failures, self._timing.jitter())))


async def _listen(following: Callable[[], Awaitable[T]], take: Callable[[T], None]) -> NoReturn:
    while True:
        take(await following())
