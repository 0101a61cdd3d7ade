"""The relay: find committed rows of the outbox, submit them to Orbit, and record the answers.

Usually one relay of a queue leads (`leadership`), and sends what its poll has read, without a COMMIT before that (`marks`).
Whenever several relays may work on the same rows, or something is in the way, a claim comes first (`claims`).
`ways` decides between them.
"""

from __future__ import annotations

import asyncio
import random
import time
from collections import Counter
from contextlib import suppress
from functools import partial
from typing import TYPE_CHECKING, Final

from orbit.mysql.errors import LOCK_WAIT_TIMEOUT, CommitUnconfirmed, NotCommitted
from orbit.protocol.backoff import reconnect_delay
from orbit.protocol.http.batch import SUBMIT_MAX
from orbit.runtime.logs import get_logger
from orbit.runtime.throttle import GROUP_S
from orbit.sdk import OrbitError
from receiver.outbox.dispatch import Action, DispatchPolicy, RelayStatus, Role, determine_role, queues_with_one_sender
from receiver.outbox.leadership import Leadership
from receiver.outbox.poll_timer import PollTimer
from receiver.outbox.sending import Sender
from receiver.outbox.unclaimed import UnclaimedRows
from receiver.records.access import if_migrated, retry_transient
from receiver.records.outbox import changed_payloads, claims
from receiver.records.outbox.claims import LOCKED_REASON
from receiver.records.outbox.rows import Outbox
from receiver.records.outbox.states import LEASE_S, NO_QUEUE, RowState

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable, Coroutine, Mapping, Sequence
    from typing import Any, Never

    from orbit.mysql.pool import LanePool
    from orbit.sdk import OrbitClient
    from receiver.outbox.sending import OwnWorker
    from receiver.records.outbox.claims import DueTask, PollResult, SendResult

MAX_CONCURRENT_BATCHES: Final = 2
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
    `is_awaited` says of a handler whether the marks of its rows must not wait for their group.
    Without a running `leadership`, each batch is claimed.
    """

    def __init__(
        self,
        client: OrbitClient,
        lanes: LanePool,
        removed_until: Callable[[], Awaitable[str | None]],
        draining: asyncio.Event,
        check_blocked: Callable[[], Awaitable[int]] | None = None,
        *,
        is_awaited: Callable[[str], bool] = lambda _: False,
    ) -> None:
        self._sender = Sender(client, removed_until)
        self._lanes = lanes
        self._draining = draining
        self._check_blocked = check_blocked
        self._is_awaited = is_awaited
        self._checking: asyncio.Task[None] | None = None
        self._watch_at = 0.0
        self._queue_id = client.credentials.queue_id
        self._outbox = Outbox(lanes, self._queue_id, budget_s=CALL_S)
        self.poll_timer = PollTimer()
        self.leadership = Leadership(lanes, self._queue_id, self.poll_timer, self._is_fit)
        self.has_blocked = False
        """Whether a row waited for other tasks at the last poll. Any thread can read this."""
        self._worker: OwnWorker | None = None
        self._marks = UnclaimedRows(partial(self._settle, is_claimed=False))
        self._can_mark = True
        self._chooser = DispatchPolicy()
        self._receivers: Sequence[str] = []
        self._receivers_until = 0.0
        self._sending: set[asyncio.Task[None]] = set()
        self._most = SUBMIT_MAX
        self._claims_fully = False
        """Whether the last batch was as large as it could be."""
        self._failures = 0
        self._repeat_at: dict[str, float] = {}
        self._reason: str | None = None
        self.submitted = 0

    def use_worker(self, worker: OwnWorker) -> None:
        """Let the worker of this process start new tasks as they are submitted."""
        self._worker = worker
        self.poll_timer.has_backlog = lambda: worker.has_backlog

    async def run(self) -> Never:
        """Relay until this is cancelled. Claimed rows then wait until their claim has ended."""
        with suppress(NotCommitted):  # the receiver reports an outage of its database itself
            changed_payloads.warn(
                await self._outbox.changed_keys()
            )  # a replay has found them, and nobody has dismissed them
        with self.poll_timer.listening():
            try:
                while True:
                    await self._step()
            finally:
                running = [*self._sending, *filter(None, [self._checking])]
                for task in running:
                    task.cancel()
                await asyncio.gather(*running, return_exceptions=True)
                await self._marks.close()

    async def finish(self) -> None:
        """Give the batches that are under way a moment, so that the next instance need not wait. Safe to cancel."""
        with suppress(TimeoutError):
            async with asyncio.timeout(FINISH_S):
                if self._sending:
                    await asyncio.wait(self._sending)
                await self._marks.flush()

    def _is_fit(self) -> bool:
        """Whether a task that this relay sends now can be expected to start at once."""
        return not self._failures and (self._worker is None or self._worker.free > 0)

    async def _step(self) -> None:
        # While Orbit fails, one batch at a time finds out when that is over.
        if len(self._sending) >= (1 if self._failures else MAX_CONCURRENT_BATCHES):
            await asyncio.wait(self._sending, return_when=asyncio.FIRST_COMPLETED)
        for task in [one for one in self._sending if one.done()]:
            self._sending.remove(task)
            task.result()
        await self._back_off()
        try:
            claimed = 0 if self._draining.is_set() else await self._poll()
            self._claims_fully = claimed >= self._most
            if not claimed:
                self._failures = 0  # another instance or a person has dealt with the rows
            if not self._claims_fully:
                await self.poll_timer.pause()
        except (NotCommitted, CommitUnconfirmed) as error:
            # The receiver reports an outage of its database itself.
            if isinstance(error, NotCommitted) and not error.kind.is_transient:
                self._report(f"the table receiver_outbox cannot be used: {error}")
                await asyncio.sleep(LONGEST_PAUSE_S)
            await asyncio.sleep(random.random())  # noqa: S311

    async def _back_off(self) -> None:
        if self._failures:
            await asyncio.sleep(min(LONGEST_PAUSE_S, reconnect_delay(self._failures, random.random())))  # noqa: S311

    async def _poll(self) -> int:
        """Begin to send the rows that are due, if they are this relay's. Return their number."""
        session = self.leadership.session
        due = await self._read_due(leads=session is not None)
        if due is None:
            await asyncio.sleep(LONGEST_PAUSE_S)
            return 0
        self.leadership.watch.note_seen(due.executed)
        self.has_blocked = due.has_blocked
        if due.needs_check or (due.has_blocked and time.monotonic() >= self._watch_at):
            self._begin_checks()
        if session is not None and due.leader != session:
            self.leadership.note_lost(session)
        role = determine_role(due.leader, session)
        # The lead may have come to this relay during the poll.
        self.poll_timer.is_standby = role is Role.STANDBY and due.leader != self.leadership.session
        action = self._chooser.choose(due, role, self._condition(due), time.monotonic())
        if action is Action.SKIP:
            return 0
        if action is Action.SEND_UNCLAIMED and (await self._sent_by_one()).issuperset(due.queues):
            return self._begin_unclaimed(due)
        if action in {Action.RESIGN_AND_CLAIM, Action.RESIGN_AND_SKIP}:
            await self._marks.flush()  # or the next leader would send these rows again
            self.leadership.pass_on()
        return 0 if action is Action.RESIGN_AND_SKIP else await self._claim(due)

    async def _read_due(self, *, leads: bool) -> PollResult | None:
        """Return None without an outbox. The leader's poll renews the list of receivers before a task needs it."""
        poll = partial(
            claims.poll, queue_id=self._queue_id, lock=self.leadership.name, sent=self._marks.keys, leads=leads
        )
        now = time.monotonic()
        if leads and self._receivers and now >= self._receivers_until - GROUP_S / 2:
            due = await if_migrated(self._lanes.read(partial(poll, with_receivers=True), budget_s=CALL_S))
            self._receivers, self._receivers_until = due.receivers if due else (), now + GROUP_S
            if due is not None:  # otherwise, perhaps only `receiver_state` is missing
                return due
        return await if_migrated(self._lanes.read(poll, budget_s=CALL_S))

    def _condition(self, due: PollResult) -> RelayStatus:
        rows = [row for of_queue in due.queues.values() for row in of_queue]
        return RelayStatus(
            can_hand_over=due.is_whole
            and self._sender.are_for_others(rows, self._worker)
            and self.leadership.can_pass_on_now,
            can_start_task=self._is_fit(),
            max_unclaimed=min(self._most, self._marks.room) if self._can_mark else 0,
            has_own_work=self._claims_fully or self.poll_timer.has_just_written,
        )

    async def _sent_by_one(self) -> set[str]:
        """A new receiver leaves this relay's rows alone for longer than the list of receivers is kept."""
        if (now := time.monotonic()) >= self._receivers_until:
            self._receivers = await self._outbox.receiver_queues()
            self._receivers_until = now + GROUP_S
        return queues_with_one_sender(self._receivers, self._queue_id)

    def _begin_unclaimed(self, due: PollResult) -> int:
        for queue_id, rows in due.queues.items():
            self._marks.expect(queue_id, rows)
            self._begin(self._send_unclaimed(queue_id, rows))
        return len(due.keys)

    def _begin(self, sending: Coroutine[Any, Any, None]) -> None:
        self.poll_timer.note_rows_found()
        self._sending.add(asyncio.create_task(sending, name="receiver-relay"))

    async def _claim(self, due: PollResult) -> int:
        """Begin to send a batch, unless others have taken the rows. Return the number of its rows."""
        for queue_id in due.queues:
            ambiguous = queue_id == NO_QUEUE and bool(await self._outbox.other_queues())
            choose = queue_id == NO_QUEUE and not ambiguous
            claim = partial(
                claims.claim,
                queue_id=queue_id,
                relay_queue_id=self._queue_id,
                record_queue=choose,
                sent=self._marks.keys,
            )
            try:
                rows = await self._lanes.run(partial(claim, most=self._most), budget_s=CALL_S)
            except NotCommitted as error:
                if error.errno != LOCK_WAIT_TIMEOUT:
                    raise
                await self._send_in_place(queue_id, claim, ambiguous)
                continue
            if rows:
                self._begin(self._send(queue_id, rows, ambiguous))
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
        await self._marks.flush()  # a check finds a member's result through the task that its row names
        try:
            while not self._draining.is_set() and await check_blocked():
                self.poll_timer.note_activity()
        except (NotCommitted, CommitUnconfirmed, OrbitError) as error:
            if isinstance(error, NotCommitted) and not error.kind.is_transient:
                self._report(f"tasks with `after` cannot be checked; run: receiver migrate ({error})")
                await asyncio.sleep(LONGEST_PAUSE_S)
            await asyncio.sleep(random.random())  # noqa: S311

    async def _send_in_place(
        self, queue_id: str, claim: Callable[..., Awaitable[list[DueTask]]], ambiguous: bool
    ) -> None:
        """Send the due rows once, while a lock of the application keeps their claims and outcomes from being stored.

        No row can record that it was submitted, so all are sent again every LEASE_S seconds. Orbit recognises the keys.
        """
        self._report(LOCKED_REASON)
        place = claims.InPlaceClaim(repeat=time.monotonic() >= self._repeat_at.get(queue_id, 0))
        while not self._draining.is_set() and (
            rows := await self._lanes.run(partial(claim, most=self._most, place=place), budget_s=CALL_S)
        ):
            self._pace(await self._sender.send(rows, self._worker, ambiguous=ambiguous))
            await self._back_off()
            place = place._replace(at=rows[-1].due_at.decode(), key=rows[-1].key)
        if place.repeat:
            self._repeat_at[queue_id] = time.monotonic() + LEASE_S

    async def _send(self, queue_id: str, rows: list[DueTask], ambiguous: bool) -> None:
        await self._settle(queue_id, await self._submit(rows, ambiguous=ambiguous), is_claimed=True)

    async def _send_unclaimed(self, queue_id: str, rows: list[DueTask]) -> None:
        """The mark of a row that was not submitted cannot wait, because the row may have to be sent again."""
        outcomes = await self._submit(rows, ambiguous=False)
        self._marks.add(queue_id, outcomes)
        is_awaited = any(self._is_awaited(row.handler.decode(errors="replace")) for row in rows)
        if is_awaited or any(one.state is not RowState.SUBMITTED for one in outcomes.values()):
            await self._marks.flush()

    async def _submit(self, rows: list[DueTask], *, ambiguous: bool) -> dict[DueTask, SendResult]:
        outcomes = await self._sender.send(rows, self._worker, ambiguous=ambiguous)
        self._pace(outcomes)
        self._count(outcomes)
        return outcomes

    async def _settle(
        self, queue_id: str, outcomes: Mapping[DueTask, SendResult], *, is_claimed: bool
    ) -> list[DueTask] | None:
        """After a failure, rows are claimed until this works again, because only a claim can get round a lock."""
        choose = queue_id == NO_QUEUE and not is_claimed
        settle = partial(
            claims.record_outcomes,
            queue_id=queue_id,
            outcomes=outcomes,
            relay_queue_id=self._queue_id,
            record_queue=choose,
        )
        try:
            left = await retry_transient(
                partial(self._lanes.run, settle, budget_s=CALL_S), 2, pause_s=0.1, idempotent=True
            )
        except (NotCommitted, CommitUnconfirmed) as error:
            _log.warning("outbox not updated", reason=str(error), effect="these tasks are sent again with their keys")
            left = None
        self._can_mark = left is not None
        return left

    def _pace(self, outcomes: dict[DueTask, SendResult]) -> None:
        """Halve the batch size if the whole batch must wait, and otherwise double it.

        A proxy can refuse a whole request because of one task, and smaller batches isolate that task.
        """
        if all(one.state is RowState.WAITING for one in outcomes.values()):
            self._failures, self._most = self._failures + 1, max(1, len(outcomes) // 2)
        else:
            self._failures, self._most = 0, min(SUBMIT_MAX, 2 * self._most)

    def _count(self, outcomes: dict[DueTask, SendResult]) -> None:
        """Count and log the outcomes."""
        counts = Counter(one.state for one in outcomes.values())
        self.submitted += counts[RowState.SUBMITTED]
        if counts[RowState.SUBMITTED]:
            _log.info("tasks submitted", count=counts[RowState.SUBMITTED])
        changed_payloads.warn([row.key for row, outcome in outcomes.items() if outcome.other_payload])
        for row, outcome in outcomes.items() if counts[RowState.REFUSED] else ():
            if outcome.state is RowState.REFUSED:
                _log.error("task refused", key=row.key, reason=outcome.reason, todo="run: receiver outbox list")
        self._report(next((one.reason for one in outcomes.values() if one.state is RowState.WAITING), None))

    def _report(self, reason: str | None) -> None:
        if reason not in {None, self._reason}:
            _log.warning("tasks wait in the outbox", reason=reason)
        self._reason = reason
