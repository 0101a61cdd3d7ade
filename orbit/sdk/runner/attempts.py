"""The attempts of a runner, from the assignment to the end. Each has its own asyncio task."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable, Collection, Iterable, Mapping
from dataclasses import replace
from types import MappingProxyType
from typing import Any, Final

from orbit.protocol.json.values import new_id
from orbit.protocol.limits import Limits
from orbit.protocol.session.grant import local_deadline
from orbit.protocol.worker.assignment import Assignment, Cancellation
from orbit.protocol.worker.frames import Capability
from orbit.runtime import lease_clock
from orbit.sdk.runner.counts import RunnerCounts, Tally
from orbit.sdk.runner.gate import Gate
from orbit.sdk.runner.handlers import RegisteredHandler, StopReason
from orbit.sdk.runner.link import Link
from orbit.sdk.runner.live import Execution, Identity, LiveAttempt
from orbit.sdk.runner.pipeline import CancelTask, Pipeline
from orbit.sdk.runner.processes.children import Children
from orbit.sdk.runner.processes.server import ForkServer
from orbit.sdk.runner.rules import room
from orbit.sdk.runner.submissions import Submissions
from orbit.sdk.runner.threads import Threads
from orbit.sdk.session.changes import Changes
from orbit.sdk.worker.lease import StartedTask

HELD_FACTOR: Final = 4
"""The maximum number of attempts for each slot. Further assignments are dropped, and their leases end."""

CANCEL_S: Final = 1.0
"""How long to wait for cancelled tasks at the end."""

_log = logging.getLogger(__name__)


class Slots:
    """Lets at most `most` handlers run at a time, in the order of their requests."""

    def __init__(self, most: int, changes: Changes) -> None:
        self._most = most
        self._taken = 0
        self._changes = changes
        self.draining = False
        self.closed = False

    async def enter(self, give_up: Callable[[], bool], until: float) -> bool:
        """Wait for a free slot until a time, or until `give_up()` is true. Return whether there was one.

        Nobody waits during a drain.
        """
        await self._changes.until(lambda: give_up() or self.draining or self._taken < self._most, until)
        # There is no await between this check and taking the slot, so two tasks cannot take the same one.
        if give_up() or self._taken >= self._most:
            return False
        self._taken += 1
        return True

    def leave(self) -> None:
        """Release the slot."""
        self._taken -= 1
        self._changes.notify()


class Attempts:
    """The attempts of a runner, and the `Holder` for its link."""

    def __init__(
        self, handlers: Iterable[RegisteredHandler], concurrency: int, limits: Limits, server: ForkServer | None = None
    ) -> None:
        """With a `server`, sync handlers run in its children."""
        self._handlers: Mapping[Capability, RegisteredHandler] = MappingProxyType(
            {handler.capability: handler for handler in handlers}
        )
        self._concurrency = concurrency
        self._limits = limits
        self._server = server
        self.changes = Changes()
        self._link: Link | None = None
        self._pipeline: Pipeline | None = None
        self.submissions: Submissions | None = None
        self._slots = Slots(concurrency, self.changes)
        self._executor: Threads | Children = (
            Threads(concurrency, self.changes.notify)
            if server is None
            else Children(server, limits, self.changes, self._fail)
        )
        self._tally = Tally(self.changes.notify)
        self._live: dict[Identity, LiveAttempt] = {}
        self._tasks: dict[asyncio.Task[Execution], LiveAttempt] = {}
        self.has_backlog = False
        """Whether a report has started a task, and no slot has been free since. Any thread can read this."""
        self.defect: BaseException | None = None
        """An error in the runner itself, after which it must end."""

    def use(self, link: Link, cancel_task: CancelTask, gate: Gate | None = None) -> None:
        """Set the link, before it runs, and the call that asks Orbit to cancel a task."""
        self._link = link
        self._pipeline = Pipeline(
            link,
            self._slots,
            self._executor,
            self._tally,
            self._limits,
            cancel_task=cancel_task,
            take_started=self._take_next,
            gate=gate,
        )
        self.submissions = Submissions(
            link, wants_task=lambda: self.free > 0, take_started=self._take_started, ended=self._note_end
        )

    @property
    def counts(self) -> RunnerCounts:
        """The current counts."""
        counts, held = self._tally.counts, self._live.values()
        judged = sum(live.judged and not live.settled for live in held)
        sessions = 0 if self._link is None else self._link.sessions
        open_starts = counts.started - counts.confirmed - counts.refused - counts.abandoned
        return replace(
            counts,
            waiting=counts.assigned - counts.dropped - counts.started,
            calling=open_starts - judged,
            reporting=judged,
            running=sum(live.running for live in held),
            reconnects=max(0, sessions - 1),
        )

    @property
    def room(self) -> int:
        """The capacity to announce."""
        held = self._live.values()
        return room(
            self._executor.room,
            lingering=sum(live.judged and live.running for live in held),
            reporting=sum(live.judged and not live.settled for live in held),
        )

    @property
    def free(self) -> int:
        """How many more tasks could start now. Safe in any thread."""
        return 0 if self.draining else max(0, self._executor.room - len(self._tasks) - len(self._submitting))

    @property
    def _submitting(self) -> Collection[asyncio.Task[None]]:
        return () if self.submissions is None else self.submissions.tasks

    def stalled(self) -> str | None:
        """Return why no task can run until the worker is restarted, or None. Safe in any thread."""
        if isinstance(self._executor, Children) and self._executor.all_refused:
            return "no child process can start"
        now = lease_clock.now()
        held = [live for live in tuple(self._live.values()) if live.running and live.time_limit < now]
        if sum(live.call is not None and not live.call.killable for live in held) >= self._concurrency:
            return "every place is held by a handler that is beyond its time limit"
        return None

    @property
    def draining(self) -> bool:
        """Whether the worker wants no more tasks."""
        return self._slots.draining

    @property
    def over(self) -> bool:
        """Whether there are no more attempts."""
        return not (self._tasks or self._submitting)

    @property
    def settled(self) -> bool:
        """Whether Orbit needs no more messages. Late handlers may still be running."""
        return not self._submitting and all(live.settled for live in self._tasks.values())

    def has_leases(self) -> bool:
        """Whether an attempt still has its lease. A handler that has ended needs it too, so that its report counts."""
        now = lease_clock.now()
        return bool(self._submitting) or any(not live.over and now < live.deadline for live in self.known())

    def known(self) -> list[LiveAttempt]:
        """The attempts that a new connection must resume."""
        return [live for live in self._live.values() if not live.settled]

    def take(self, assignment: Assignment) -> None:
        """Accept an assigned attempt."""
        received_at = lease_clock.now()
        lease, attempt = assignment.lease, assignment.attempt
        if attempt.identity in self._live:
            # Orbit sends an assignment again if it may not have arrived.
            _log.info("attempt %s: assigned again", attempt.attempt_id)
            return
        self._tally.count(assigned=1)
        if len(self._tasks) >= self._concurrency * HELD_FACTOR:
            _log.error("attempt %s: dropped, because too many attempts were assigned", attempt.attempt_id)
            self._tally.count(dropped=1)
            return
        assert lease.lease_until is not None, "of an assignment"
        start_by = local_deadline(received_at, lease.lease_until, lease.server_time, self._limits.local_margin_s)
        self._run(self._execution(assignment, start_by))

    def _take_next(self, started: StartedTask, asked_at: float) -> None:
        """Accept an attempt that takes the place of the one whose report has started it."""
        self.has_backlog = True
        self._take_started(started, asked_at)

    def _take_started(self, started: StartedTask, asked_at: float) -> None:
        self._tally.count(assigned=1)
        execution = self._execution(started, started.start.lease.ends_at() or asked_at)
        self._run(replace(execution, started=started.start, start_asked_at=asked_at))

    def _execution(self, given: Assignment | StartedTask, start_by: float) -> Execution:
        return Execution(
            task=given.task,
            handler=self._handlers[Capability.of(given.task)],
            live=LiveAttempt(given.attempt, start_by, self.changes.notify),
            start_by=start_by,
            start_id=new_id(),
            finish_id=new_id(),
        )

    def _run(self, execution: Execution) -> None:
        assert self._pipeline is not None, "the link runs after `use`"
        live = execution.live
        task = asyncio.create_task(self._pipeline.run(execution), name=f"orbit-runner-attempt {live}")
        self._live[live.identity] = live
        self._tasks[task] = live
        task.add_done_callback(self._ended)

    def cancel(self, cancellation: Cancellation) -> None:
        """Handle a request to cancel exactly this attempt, but no other attempt of the same task."""
        live = self._live.get(cancellation.identity)
        if live is not None:
            if live.call is None or live.running:  # afterwards, it may be the runner itself that has asked
                _log.info("attempt %s: somebody asked to cancel its task", cancellation.attempt_id)
            live.cancel()

    def drain(self) -> None:
        """Take no more tasks. Attempts that have a slot go on, because without a start, they would be used up.

        Those that would have to wait for a slot are dropped.
        """
        self._slots.draining = True
        if self._server is not None:
            self._server.times.begin_drain()
        for live in self._live.values():
            live.changes.notify()  # a report that the gate holds must go now
        self.changes.notify()

    def start_no_more(self) -> None:
        """Drop the attempts that have not started."""
        self._slots.closed = True
        self.changes.notify()

    def stop(self) -> None:
        """Start no more handlers, and tell the running ones to stop, because the worker is stopping."""
        self.start_no_more()
        for live in self._live.values():
            live.stop(StopReason.SHUTDOWN)

    async def close(self) -> None:
        """Cancel the remaining attempts. Orbit notices when their leases end. Do not wait for late handlers."""
        self.drain()
        self.stop()
        tasks = [*self._tasks, *self._submitting]
        for task in tasks:
            task.cancel()
        if tasks:
            await asyncio.wait(tasks, timeout=CANCEL_S)
        until = lease_clock.now() + CANCEL_S
        await self.changes.until(lambda: not any(live.running for live in self._live.values()), until)
        for live in self._live.values():
            if live.running:
                _log.error("attempt %s: its handler does not end; not waiting any longer", live.attempt.attempt_id)
        if isinstance(self._executor, Children):
            await self._executor.retire(CANCEL_S)

    def end_slots(self) -> None:
        """Let the threads end, or kill the children. This is apart from `close`, which can be cancelled."""
        self._executor.close()

    def _fail(self, error: BaseException) -> None:
        self.defect = self.defect or error
        self.changes.notify()

    def _ended(self, task: asyncio.Task[Execution]) -> None:
        live = self._tasks.pop(task)
        if len(self._tasks) < self._concurrency:
            self.has_backlog = False
        if not live.running:
            del self._live[live.identity]
        self._note_end(task)

    def _note_end(self, task: asyncio.Task[Any]) -> None:
        if not task.cancelled() and (error := task.exception()) is not None:
            self._fail(error)
        self.changes.notify()
