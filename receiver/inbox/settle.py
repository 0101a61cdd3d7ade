"""Apply events until the outcome of each is known, within their lease. `policy` has the rules."""

from __future__ import annotations

import asyncio
import random
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any

from orbit.mysql.errors import CommitUnconfirmed, Kind, NotCommitted, Stage, unconfirmed_behind
from orbit.runtime import lease_clock
from orbit.runtime.logs import log_each
from receiver.inbox.groups import NoTurn
from receiver.inbox.outcome import Outcome
from receiver.inbox.policy import Again, Pause, after, call_budget, longest_wait

if TYPE_CHECKING:
    from collections.abc import Callable, Sequence

    from orbit.protocol.events.event import Event
    from receiver.inbox.outcome import Applied
    from receiver.inbox.store import Decided, Store, Verdict


class Undecided(Exception):
    """The event is perhaps not recorded, and is not tried again in this lease.

    `outcome` is unconfirmed if any COMMIT got no answer, invalid if the database refuses these values, and otherwise
    unavailable. `pause` is true if the database cannot be used at all. `started` is false if the event certainly never
    reached the database, or is certainly not stored and could not wait any longer behind others.
    """

    def __init__(
        self, failure: CommitUnconfirmed | NotCommitted, outcome: Outcome, *, pause: bool, started: bool = True
    ) -> None:
        super().__init__(failure, outcome, pause, started)
        self.failure = failure
        self.outcome = outcome
        self.pause = pause
        self.started = started

    def __str__(self) -> str:
        return f"{self.outcome}: {self.failure}"


@dataclass(frozen=True, slots=True)
class _Course:
    """What the tries for some events have shown so far."""

    tries: int = 0
    doubt: CommitUnconfirmed | None = None
    started: bool = False
    alone: bool = False

    def after(self, failure: CommitUnconfirmed | NotCommitted) -> _Course:
        if isinstance(failure, CommitUnconfirmed):
            return _Course(self.tries + 1, failure, started=True)
        if failure.stage is Stage.OPENING:
            return _Course(self.tries + 1, self.doubt, self.started, self.alone)
        # They may have waited for a locked row. The next time, they do not delay other events.
        return _Course(self.tries + 1, self.doubt, started=True, alone=failure.kind is Kind.RETRY)


async def settle(store: Store, event: Event, **terms: Any) -> Applied:
    """Settle a set of one. Raises EventRefused and Undecided."""
    verdicts: list[Verdict] = []
    await Settling(store, [event], lambda _, verdict: verdicts.append(verdict), **terms).run()
    if isinstance(verdicts[0], Exception):
        raise verdicts[0]
    return verdicts[0]


@dataclass(slots=True)
class Settling:
    """Applies a set. `decided` gets Applied, EventRefused or Undecided for each event, without waiting for the others.

    `lease_until` and `limit_until` (the caller's own limit) are times of the lease clock. Each try takes at most 5 s.
    `draining` ends the waits between tries, but not a try. `doubted` is called after each failure with an unknown
    outcome. `away` tells whether there is an outage: an event that has not reached the database is then given up.
    """

    store: Store
    events: Sequence[Event]
    decided: Decided
    lease_until: float
    draining: asyncio.Event
    limit_until: float = float("inf")
    doubted: Callable[[list[Event], CommitUnconfirmed | NotCommitted], None] = lambda *_: None
    away: Callable[[], bool] = lambda: False
    _doubt: CommitUnconfirmed | None = None

    async def run(self) -> None:
        """Safe to cancel. If any COMMIT was in doubt, the cancellation is raised `from` its CommitUnconfirmed."""
        try:
            async with asyncio.TaskGroup() as retries:
                await self._try(retries, range(len(self.events)), _Course())
        except asyncio.CancelledError as cancelled:
            raise cancelled from self._doubt

    def _left(self) -> dict[str, float]:
        now = lease_clock.now()
        return {"budget_left_s": self.limit_until - now, "lease_left_s": self.lease_until - now}

    def _ending(self, course: _Course) -> bool:
        return self.draining.is_set() or (self.away() and not course.started)

    async def _try(self, retries: asyncio.TaskGroup, positions: Sequence[int], course: _Course) -> None:
        left = self._left()
        start_by = lease_clock.now() + longest_wait(min(left.values()))
        try:
            await self.store.apply_set(
                [self.events[one] for one in positions],
                lambda those, verdict: self._judge(retries, [positions[one] for one in those], course, verdict),
                budget_s=call_budget(**left),
                alone=course.alone,
                may_wait=lambda: lease_clock.now() < start_by and not self._ending(course),
            )
        except asyncio.CancelledError as cancelled:
            self._doubt = unconfirmed_behind(cancelled) or self._doubt
            raise

    def _judge(self, retries: asyncio.TaskGroup, positions: list[int], course: _Course, verdict: Verdict) -> None:
        if isinstance(verdict, NoTurn):
            in_doubt = course.doubt is not None
            verdict = Undecided(verdict, _outcome(verdict, in_doubt=in_doubt), pause=False, started=in_doubt)
        elif isinstance(verdict, CommitUnconfirmed | NotCommitted):
            course = course.after(verdict)
            if course.doubt is not None:
                self._doubt = course.doubt
                self.doubted([self.events[one] for one in positions], verdict)
            jitter = random.random()  # noqa: S311 - spreads retries, guards nothing
            step = after(verdict.kind, tries=course.tries, **self._left(), draining=self._ending(course), jitter=jitter)
            if isinstance(step, Again):
                retries.create_task(
                    self._again(retries, positions, course, verdict, step.delay_s), name="receiver-retry"
                )
                return
            verdict = _given_up(self.store, verdict, course, pause=isinstance(step, Pause))
        self.decided(positions, verdict)

    async def _again(
        self,
        retries: asyncio.TaskGroup,
        positions: list[int],
        course: _Course,
        failure: CommitUnconfirmed | NotCommitted,
        delay_s: float,
    ) -> None:
        facts: dict[str, Any] = {
            "outcome": str(_outcome(failure, in_doubt=course.doubt is not None)),
            "tries": course.tries,
            **facts_of(failure),
            "delay_s": round(delay_s, 3),
        }
        # A lost connection says nothing about the event. If the database is away, another line says so once.
        level = "debug" if failure.kind is Kind.RECONNECT and course.doubt is None else "warning"
        rows = [{"event_id": self.events[one].event_id, **facts} for one in positions]
        log_each(__name__, level, "trying event again", rows)
        if await _drained_within(self.draining, delay_s):
            self.decided(positions, _given_up(self.store, failure, course, pause=False))
        else:
            await self._try(retries, positions, course)


def facts_of(failure: CommitUnconfirmed | NotCommitted) -> dict[str, Any]:
    """Return what a line of the log says about a failure."""
    name = type(failure).__name__
    return {"failure": name, "errno": failure.errno, "kind": str(failure.kind), "reason": failure.reason or None}


def _given_up(store: Store, failure: CommitUnconfirmed | NotCommitted, course: _Course, *, pause: bool) -> Undecided:
    outcome = _outcome(failure, in_doubt=course.doubt is not None)
    if failure.kind is Kind.RETRY and course.doubt is None and store.has_handler:
        # Handlers of other events hold the user's rows. Waiting for them in MySQL costs no attempt either.
        return Undecided(NoTurn(failure.errno, failure.kind, Stage.WORKING), outcome, pause=False, started=False)
    return Undecided(failure, outcome, pause=pause, started=course.started)


def _outcome(failure: CommitUnconfirmed | NotCommitted, *, in_doubt: bool) -> Outcome:
    # After an unconfirmed COMMIT, a later failure does not show whether that COMMIT succeeded.
    if in_doubt:
        return Outcome.UNCONFIRMED
    return Outcome.INVALID if failure.kind is Kind.DATA else Outcome.UNAVAILABLE


async def _drained_within(draining: asyncio.Event, delay_s: float) -> bool:
    try:
        async with asyncio.timeout(delay_s):
            await draining.wait()
    except TimeoutError:
        return False
    return True
