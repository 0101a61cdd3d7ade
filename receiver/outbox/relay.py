"""The relay: claim committed rows of the outbox, submit them to Orbit, and record the answers."""

from __future__ import annotations

import asyncio
import random
import time
from collections import Counter
from contextlib import suppress
from datetime import UTC
from functools import partial
from typing import TYPE_CHECKING, Final

import msgspec

from orbit.mysql.errors import LOCK_WAIT_TIMEOUT, CommitUnconfirmed, NotCommitted
from orbit.protocol.backoff import reconnect_delay
from orbit.protocol.errors import InvalidJSON
from orbit.protocol.http.batch import SUBMIT_MAX
from orbit.protocol.json.values import parse_time
from orbit.protocol.trace import TraceContext
from orbit.runtime.logs import get_logger
from orbit.sdk import OrbitError
from receiver.inbox.access import again, if_migrated
from receiver.outbox import changed, claims
from receiver.outbox.activity import Activity
from receiver.outbox.keys import DIGEST_LABEL, is_derived
from receiver.outbox.outcome import AMBIGUOUS, DAMAGED, FORGOTTEN, HELD, State, outcome_of
from receiver.outbox.replayed import DJANGO_TASK
from receiver.outbox.request import NO_QUEUE, task_in
from receiver.outbox.rows import Outbox

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable
    from typing import Never

    from orbit.mysql.pool import LanePool
    from orbit.sdk import OrbitClient
    from orbit.sdk.http.tasks import Keyed
    from receiver.outbox.claims import Claimed
    from receiver.outbox.outcome import SendResult

BATCHES: Final = 2
"""How many batches are under way at once. While Orbit works on one, the database works on the other."""
CALL_S: Final = 5.0
LONGEST_PAUSE_S: Final = 5.0
"""The relay's longest pause: after repeated failures, and while the table is missing or may not be read."""
FINISH_S: Final = 1.0
WATCH_S: Final = 1.0
"""While rows are blocked, the checks run at most so often without being due, to notice a cancellation."""

_log: Final = get_logger(__name__)


class Relay:
    """Submits the tasks of the client's queue. Any number of relays can share a table.

    `removed_until` asks up to when Orbit's retention has removed tasks. After `draining`, nothing more is claimed.
    `check_blocked` looks at the blocked rows that are due, and returns their number. Only an App's receiver has it.
    """

    def __init__(
        self,
        client: OrbitClient,
        lanes: LanePool,
        removed_until: Callable[[], Awaitable[str | None]],
        draining: asyncio.Event,
        check_blocked: Callable[[], Awaitable[int]] | None = None,
    ) -> None:
        self._client = client
        self._lanes = lanes
        self._removed_until = removed_until
        self._draining = draining
        self._check_blocked = check_blocked
        self._checking: asyncio.Task[None] | None = None
        self._watch_at = 0.0
        self._queue_id = client.credentials.queue_id
        self._outbox = Outbox(lanes, self._queue_id, budget_s=CALL_S)
        self.activity = Activity()
        self._sending: set[asyncio.Task[None]] = set()
        self._most = SUBMIT_MAX
        self._failures = 0
        self._repeat_at: dict[str, float] = {}
        self._reason: str | None = None
        self.submitted = 0

    async def run(self) -> Never:
        """Relay until this is cancelled. Claimed rows then wait until their claim has ended."""
        with suppress(NotCommitted):  # the receiver reports an outage of its database itself
            changed.warn(await self._outbox.changed_keys())  # a replay has found them, and nobody has dismissed them
        with self.activity.listening():
            try:
                while True:
                    await self._step()
            finally:
                running = [*self._sending, *filter(None, [self._checking])]
                for task in running:
                    task.cancel()
                await asyncio.gather(*running, return_exceptions=True)

    async def finish(self) -> None:
        """Give the batches that are under way a moment, so that the next instance need not wait. Safe to cancel."""
        if self._sending:
            await asyncio.wait(self._sending, timeout=FINISH_S)

    async def _step(self) -> None:
        # While Orbit fails, one batch at a time finds out when that is over.
        if len(self._sending) >= (1 if self._failures else BATCHES):
            await asyncio.wait(self._sending, return_when=asyncio.FIRST_COMPLETED)
        for task in [one for one in self._sending if one.done()]:
            self._sending.remove(task)
            task.result()
        await self._back_off()
        try:
            claimed = 0 if self._draining.is_set() else await self._claim()
            if not claimed:
                self._failures = 0  # another instance or a person has dealt with the rows
            if claimed < self._most:
                await self.activity.pause()
        except (NotCommitted, CommitUnconfirmed) as error:
            # The receiver reports an outage of its database itself.
            if isinstance(error, NotCommitted) and not error.kind.passes:
                self._report(f"the table receiver_outbox cannot be used: {error}")
                await asyncio.sleep(LONGEST_PAUSE_S)
            await asyncio.sleep(random.random())  # noqa: S311

    async def _back_off(self) -> None:
        if self._failures:
            await asyncio.sleep(min(LONGEST_PAUSE_S, reconnect_delay(self._failures, random.random())))  # noqa: S311

    async def _claim(self) -> int:
        """Begin to send a batch, if any rows are due. Return the number of its rows."""
        poll = partial(claims.poll, queue_id=self._queue_id)
        due = await if_migrated(self._lanes.read(poll, budget_s=CALL_S))
        if due is None:
            await asyncio.sleep(LONGEST_PAUSE_S)
            return 0
        if due.needs_check or (due.has_blocked and time.monotonic() >= self._watch_at):
            self._begin_checks()
        for queue_id in due.queues:
            ambiguous = queue_id == NO_QUEUE and bool(await self._outbox.other_queues())
            choose = queue_id == NO_QUEUE and not ambiguous
            claim = partial(claims.claim, queue_id=queue_id, own=self._queue_id, choose=choose)
            try:
                rows = await self._lanes.run(partial(claim, most=self._most), budget_s=CALL_S)
            except NotCommitted as error:
                if error.errno != LOCK_WAIT_TIMEOUT:
                    raise
                await self._send_in_place(queue_id, claim, ambiguous)
                continue
            if rows:
                self.activity.found()
                self._sending.add(asyncio.create_task(self._send(queue_id, rows, ambiguous), name="receiver-relay"))
                return len(rows)
        return 0

    def _begin_checks(self) -> None:
        """The checks run beside the relay, so that a large join holds up no other task."""
        if self._checking is not None and self._checking.done():
            self._checking.result()
            self._checking = None
        if self._check_blocked is None and not self._watch_at:
            _log.warning("tasks wait in the outbox", reason="only the receiver of an App releases tasks with `after`")
        self._watch_at = time.monotonic() + WATCH_S
        if self._checking is None and self._check_blocked is not None:
            self._checking = asyncio.create_task(self._check(self._check_blocked), name="receiver-joins")

    async def _check(self, check_blocked: Callable[[], Awaitable[int]]) -> None:
        try:
            while not self._draining.is_set() and await check_blocked():
                self.activity.note()
        except (NotCommitted, CommitUnconfirmed, OrbitError) as error:
            if isinstance(error, NotCommitted) and not error.kind.passes:
                self._report(f"tasks with `after` cannot be checked; run: receiver migrate ({error})")
                await asyncio.sleep(LONGEST_PAUSE_S)
            await asyncio.sleep(random.random())  # noqa: S311

    async def _send_in_place(
        self, queue_id: str, claim: Callable[..., Awaitable[list[Claimed]]], ambiguous: bool
    ) -> None:
        """Send the due rows once, while a lock of the application keeps their claims and outcomes from being stored.

        No row can record that it was submitted, so all are sent again every LEASE_S seconds. Orbit recognises the keys.
        """
        self._report(HELD)
        place = claims.InPlace(repeat=time.monotonic() >= self._repeat_at.get(queue_id, 0))
        while not self._draining.is_set() and (
            rows := await self._lanes.run(partial(claim, most=self._most, place=place), budget_s=CALL_S)
        ):
            self._pace(await self._submit(rows, ambiguous))
            await self._back_off()
            place = place._replace(at=rows[-1].due_at.decode(), key=rows[-1].key)
        if place.repeat:
            self._repeat_at[queue_id] = time.monotonic() + claims.LEASE_S

    async def _send(self, queue_id: str, rows: list[Claimed], ambiguous: bool) -> None:
        outcomes = await self._submit(rows, ambiguous)
        self._pace(outcomes)
        self._count(outcomes)
        settle = partial(claims.settle, queue_id=queue_id, outcomes=outcomes, own=self._queue_id)
        try:
            await again(partial(self._lanes.run, settle, budget_s=CALL_S), 2, pause_s=0.1, idempotent=True)
        except (NotCommitted, CommitUnconfirmed) as error:
            _log.warning("outbox not updated", reason=str(error), effect="these tasks are sent again with their keys")

    async def _submit(self, rows: list[Claimed], ambiguous: bool) -> dict[Claimed, SendResult]:
        outcomes = {row: AMBIGUOUS for row in rows if ambiguous and not row.has_chosen_queue}
        rows = [row for row in rows if row not in outcomes]
        try:
            until = await self._removed_until() if any(row.old_since for row in rows) else None
        except OrbitError as error:
            return outcomes | dict.fromkeys(rows, outcome_of(error, alone=False)._replace(state=State.WAITING))
        tasks: dict[Claimed, Keyed] = {}
        for row in rows:
            if until and row.old_since and row.old_since.replace(tzinfo=UTC) <= parse_time(until, "removed_until"):
                outcomes[row] = FORGOTTEN
                continue
            trace = TraceContext.read(*(row.trace or b"").decode(errors="replace").split(" ", 1))  # None if invalid
            try:
                tasks[row] = row.key, task_in(row.request, self._queue_id), trace
            except (InvalidJSON, msgspec.MsgspecError):
                outcomes[row] = DAMAGED
        results = await self._client.submit_many(tasks.values())
        for row, result in zip(tasks, results, strict=True):
            digest = (tasks[row][1].labels or {}).get(DIGEST_LABEL)
            outcomes[row] = outcome_of(result, alone=len(tasks) == 1, derived=is_derived(row.key), digest=digest)
            if digest is None and tasks[row][1].handler == DJANGO_TASK:  # Orbit has also compared the payload's times
                outcomes[row] = outcomes[row]._replace(other_payload=False)
        return outcomes

    def _pace(self, outcomes: dict[Claimed, SendResult]) -> None:
        """Halve the batch size if the whole batch must wait, and otherwise double it.

        A proxy can refuse a whole request because of one task, and smaller batches isolate that task.
        """
        if all(one.state is State.WAITING for one in outcomes.values()):
            self._failures, self._most = self._failures + 1, max(1, len(outcomes) // 2)
        else:
            self._failures, self._most = 0, min(SUBMIT_MAX, 2 * self._most)

    def _count(self, outcomes: dict[Claimed, SendResult]) -> None:
        """Count and log the outcomes."""
        counts = Counter(one.state for one in outcomes.values())
        self.submitted += counts[State.SUBMITTED]
        if counts[State.SUBMITTED]:
            _log.info("tasks submitted", count=counts[State.SUBMITTED])
        changed.warn([row.key for row, outcome in outcomes.items() if outcome.other_payload])
        for row, outcome in outcomes.items() if counts[State.REFUSED] else ():
            if outcome.state is State.REFUSED:
                _log.error("task refused", key=row.key, reason=outcome.reason, todo="run: receiver outbox list")
        self._report(next((one.reason for one in outcomes.values() if one.state is State.WAITING), None))

    def _report(self, reason: str | None) -> None:
        if reason not in {None, self._reason}:
            _log.warning("tasks wait in the outbox", reason=reason)
        self._reason = reason
