"""Call `Store.apply` for one event until its outcome is known, within its lease. `policy` has the rules."""

from __future__ import annotations

import asyncio
import random
from dataclasses import dataclass
from typing import TYPE_CHECKING, Final

from orbit.mysql.errors import CommitUnconfirmed, Kind, NotCommitted, Stage, unconfirmed_behind
from orbit.runtime import lease_clock
from orbit.runtime.logs import get_logger
from receiver.inbox.outcome import Outcome
from receiver.inbox.pacing import NoTurn, may_wait
from receiver.inbox.policy import Again, Pause, after, call_budget, longest_wait

if TYPE_CHECKING:
    from collections.abc import Callable

    from orbit.protocol.events.event import Event
    from receiver.inbox.outcome import Applied
    from receiver.inbox.store import Store

_log: Final = get_logger(__name__)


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


@dataclass(slots=True)
class _Course:
    """What the calls for one event have shown so far."""

    tries: int = 0
    doubt: CommitUnconfirmed | None = None
    started: bool = False
    alone: bool = False

    def note(self, failure: CommitUnconfirmed | NotCommitted) -> None:
        self.tries += 1
        if isinstance(failure, CommitUnconfirmed):
            self.doubt = failure
        if isinstance(failure, CommitUnconfirmed) or failure.stage is not Stage.OPENING:
            self.started = True
            # It may have waited for a locked row. The next time, it does not delay other events.
            self.alone = failure.kind is Kind.RETRY


async def settle(
    store: Store,
    event: Event,
    *,
    lease_until: float,
    draining: asyncio.Event,
    limit_until: float = float("inf"),
    doubted: Callable[[CommitUnconfirmed | NotCommitted], None] = lambda _: None,
    away: Callable[[], bool] = lambda: False,
) -> Applied:
    """Call `store.apply` until the event is committed in the inbox.

    `lease_until` and `limit_until` (the caller's own limit) are times of the lease clock. Each call ends before
    them and takes at most 5 s. `draining` ends the waits between calls, but not a call. `doubted` is called after each
    failure with an unknown outcome. `away` tells whether there is an outage: an event that has not reached the database
    is then not tried again.

    Raises EventRefused and Undecided. Safe to cancel: see `Store.apply`. A cancellation that leaves a COMMIT of any try
    in doubt is raised `from` its CommitUnconfirmed.
    """
    course = _Course()
    now = lease_clock.now()
    start_by = now + longest_wait(min(lease_until, limit_until) - now)
    before = may_wait.set(lambda: lease_clock.now() < start_by and not draining.is_set() and not away())
    try:
        while True:
            now = lease_clock.now()
            budget_s = call_budget(budget_left_s=limit_until - now, lease_left_s=lease_until - now)
            try:
                return await store.apply(event, budget_s=budget_s, alone=course.alone)
            except NoTurn as error:
                in_doubt = course.doubt is not None
                raise Undecided(error, _outcome(error, in_doubt=in_doubt), pause=False, started=in_doubt) from None
            except (CommitUnconfirmed, NotCommitted) as error:
                failure = error
            course.note(failure)
            if course.doubt is not None:
                doubted(failure)
            now = lease_clock.now()
            decision = after(
                failure.kind,
                tries=course.tries,
                budget_left_s=limit_until - now,
                lease_left_s=lease_until - now,
                draining=draining.is_set() or (away() and not course.started),
                jitter=random.random(),  # noqa: S311 - spreads retries, guards nothing
            )
            outcome = _outcome(failure, in_doubt=course.doubt is not None)
            if not isinstance(decision, Again):
                raise _given_up(store, failure, course, pause=isinstance(decision, Pause))
            facts = {
                "outcome": str(outcome),
                "event_id": event.event_id,
                "tries": course.tries,
                "failure": type(failure).__name__,
                "errno": failure.errno,
                "kind": str(failure.kind),
                "reason": failure.reason or None,
                "delay_s": round(decision.delay_s, 3),
            }
            if failure.kind is Kind.RECONNECT and course.doubt is None:
                # This says nothing about the event. If the database is away, another line says so once.
                _log.debug("trying event again", **facts)
            else:
                _log.warning("trying event again", **facts)
            if await _drained_within(draining, decision.delay_s):
                raise _given_up(store, failure, course, pause=False)
    except asyncio.CancelledError as cancelled:
        if unconfirmed_behind(cancelled) is None and course.doubt is not None:
            raise cancelled from course.doubt
        raise
    finally:
        may_wait.reset(before)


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
