"""The relay: a loop that finds the committed rows of the outbox, submits them to Orbit, and records the answers.

A row's *outcome* is submitted, refused, or waiting for another try. Rows are sent in one of three ways:

1. *Claimed*: the relay first commits a short lease; see `receiver.outbox.records.claims`.
2. *Unclaimed*: the leader may send a few rows as its poll has read them, which saves a COMMIT; see `unclaimed`.
3. *In place*: a fallback without a lease, while a lock of the application blocks both claims and outcomes.

A receiver of another Orbit application sends nothing; see `receiver.core.setup.senders`.

A row names its queue in Orbit, or has NO_QUEUE. Such a row belongs to the only queue whose receivers use this database.
If there are several, it is *ambiguous*, and is refused.
"""

from __future__ import annotations

import asyncio
import random
import time
from collections import Counter
from contextlib import suppress
from functools import partial
from typing import TYPE_CHECKING, Final

from orbit.error_numbers import LOCK_WAIT_TIMEOUT
from orbit.mysql.errors import CommitUnconfirmed, NotCommitted
from orbit.protocol.backoff import reconnect_delay
from orbit.protocol.http.batch import SUBMIT_MAX
from orbit.runtime.logs import get_logger
from orbit.runtime.progress import idle, watched
from orbit.runtime.throttle import BATCH_S
from orbit.sdk import OrbitError
from receiver.core.records.access import retry_transient
from receiver.core.records.outbox.rows import Outbox
from receiver.core.records.outbox.states import LEASE_S, NO_QUEUE, RowState
from receiver.outbox.dispatch import Action, DispatchPolicy, RelayStatus, Role, determine_role, queues_with_one_sender
from receiver.outbox.leadership import Leadership
from receiver.outbox.poll_timer import PollTimer
from receiver.outbox.records import claims
from receiver.outbox.records.claims import LOCKED_REASON
from receiver.outbox.sending import Sender
from receiver.outbox.unclaimed import UnclaimedRows

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable, Coroutine, Mapping, Sequence
    from typing import Any, Never

    from orbit.mysql.pool import LanePool
    from orbit.sdk import OrbitClient
    from receiver.outbox.records.claims import DueTask, PollResult, SendResult
    from receiver.outbox.sending import OwnWorker

MAX_CONCURRENT_BATCHES: Final = 2
"""While Orbit works on one batch, the database works on the other."""
CALL_TIMEOUT_S: Final = 5.0
MAX_ERROR_PAUSE_S: Final = 5.0
FINISH_TIMEOUT_S: Final = 1.0
BLOCKED_CHECK_INTERVAL_S: Final = 1.0
"""Each blocked row has a time for its next check. To notice a cancellation sooner, a poll that sees blocked rows also
starts the checks before that time, but at most this often.
"""

_log: Final = get_logger(__name__)


class Relay:
    """Submits the tasks of the client's queue. Any number of relays can share a table. An App sets these two:

    - `check_blocked` checks the blocked rows that are due, and returns their number.
    - `is_awaited` gets a task's handler name, and says whether its row must be marked as submitted at once, because the
      application may soon look up the result by the task id in that row.

    The caller also runs `leadership.run`. Without that, each batch is claimed.
    """

    def __init__(
        self,
        client: OrbitClient,
        lanes: LanePool,
        removed_until: Callable[[], Awaitable[str | None]],
        draining: asyncio.Event,
    ) -> None:
        self._sender = Sender(client, removed_until)
        self._lanes = lanes
        self._draining = draining
        self.check_blocked: Callable[[], Awaitable[int]] | None = None
        self.is_awaited: Callable[[str], bool] = lambda _: False
        self._check_task: asyncio.Task[None] | None = None
        self._next_check_at = 0.0
        self._queue_id = client.credentials.queue_id
        self._outbox = Outbox(lanes, self._queue_id, budget_s=CALL_TIMEOUT_S)
        self.poll_timer = PollTimer()
        self.leadership = Leadership(lanes, self._queue_id, self.poll_timer, self._can_start_task)
        self.has_blocked = False
        """Whether a row waited for other tasks at the last poll. Any thread can read this."""
        self._worker: OwnWorker | None = None
        self._unclaimed = UnclaimedRows(partial(self._record_outcomes, is_claimed=False))
        self._can_record = True
        self._policy = DispatchPolicy()
        self._receiver_queues: Sequence[str] = []
        self._receiver_queues_expire_at = 0.0
        self._send_tasks: set[asyncio.Task[None]] = set()
        self._batch_size = SUBMIT_MAX
        self._was_batch_full = False
        self._failed_batches = 0
        """How many batches in a row Orbit has not accepted."""
        self._resend_at: dict[str, float] = {}
        self._logged_reason: str | None = None
        self._failing_steps: set[str] = set()
        self.submitted = 0
        self.may_send = True
        """If false, this relay only checks the blocked rows, and `leadership` must not run."""

    def use_worker(self, worker: OwnWorker) -> None:
        self._worker = worker
        self.poll_timer.has_backlog = lambda: worker.has_backlog

    @watched("relay")
    async def run(self) -> Never:
        """Relay until this is cancelled. Rows that are claimed at that moment wait until their claim expires."""
        _log.info("relay started")
        with self.poll_timer.listening():
            try:
                while True:
                    await self._step()
            finally:
                running = list(self._send_tasks)
                if self._check_task is not None:
                    running.append(self._check_task)
                for task in running:
                    task.cancel()
                await asyncio.gather(*running, return_exceptions=True)
                await self._unclaimed.close()

    async def finish(self) -> None:
        """Let the current batches finish, so that the next instance need not wait for their claims. Safe to cancel."""
        with suppress(TimeoutError):
            async with asyncio.timeout(FINISH_TIMEOUT_S):
                if self._send_tasks:
                    await asyncio.wait(self._send_tasks)
                await self._unclaimed.flush()

    def _can_start_task(self) -> bool:
        return not self._failed_batches and (self._worker is None or self._worker.free > 0)

    async def _step(self) -> None:
        # While Orbit fails, only one batch at a time is sent, to find out when it has recovered.
        if len(self._send_tasks) >= (1 if self._failed_batches else MAX_CONCURRENT_BATCHES):
            with idle():  # each batch is watched itself
                await asyncio.wait(self._send_tasks, return_when=asyncio.FIRST_COMPLETED)
        for task in [task for task in self._send_tasks if task.done()]:
            self._send_tasks.remove(task)
            task.result()  # raises an unexpected error of the batch, which ends the relay
        await self._back_off()
        try:
            row_count = 0 if self._draining.is_set() else await self._poll()
            self._log_recovery("poll")
            self._was_batch_full = row_count >= self._batch_size
            if not row_count:
                self._failed_batches = 0  # another instance or an operator has dealt with the rows
            if not self._was_batch_full:
                await self.poll_timer.pause()
        except (NotCommitted, CommitUnconfirmed) as error:
            if isinstance(error, NotCommitted) and not error.kind.is_transient:
                self._log_wait_reason(f"the table receiver_outbox cannot be used: {error}")
                await asyncio.sleep(MAX_ERROR_PAUSE_S)
            else:
                self._log_failure("poll", error)
            await asyncio.sleep(random.random())  # noqa: S311

    async def _back_off(self) -> None:
        if self._failed_batches:
            await asyncio.sleep(min(MAX_ERROR_PAUSE_S, reconnect_delay(self._failed_batches, random.random())))  # noqa: S311

    async def _poll(self) -> int:
        """Return the number of rows that this relay has begun to send."""
        session_id = self.leadership.session_id
        polled = await self._read_due(is_leader=session_id is not None)
        self.leadership.watch.note_seen(polled.executed)
        self.has_blocked = polled.has_blocked
        if polled.needs_check or (polled.has_blocked and time.monotonic() >= self._next_check_at):
            self._start_blocked_checks()
        if not self.may_send:
            return 0
        if session_id is not None and polled.leader != session_id:
            self.leadership.note_lost(session_id)
        role = determine_role(polled.leader, session_id)
        # Compare with the current session id again, because this relay may have become the leader during the poll.
        self.poll_timer.is_standby = role is Role.STANDBY and polled.leader != self.leadership.session_id
        action = self._policy.choose(polled, role, self._get_status(polled), time.monotonic())
        if action is Action.SKIP:
            return 0
        if action is Action.SEND_UNCLAIMED and (await self._queues_with_one_sender()).issuperset(polled.queues):
            return self._start_unclaimed_sends(polled)
        if action in {Action.RESIGN_AND_CLAIM, Action.RESIGN_AND_SKIP}:
            await self._unclaimed.flush()  # or the next leader would send these rows again
            self.leadership.resign()
        return 0 if action is Action.RESIGN_AND_SKIP else await self._claim(polled)

    async def _read_due(self, *, is_leader: bool) -> PollResult:
        """Poll the outbox.

        Shortly before the list for `_queues_with_one_sender` expires, the leader reads it again in the same query, so
        that no task has to wait for a separate one.
        """
        poll = partial(
            claims.poll,
            queue_id=self._queue_id,
            lock=self.leadership.lock_name,
            sent=self._unclaimed.keys,
            leads=is_leader,
        )
        now = time.monotonic()
        if is_leader and self._receiver_queues and now >= self._receiver_queues_expire_at - BATCH_S / 2:
            polled = await self._lanes.read(partial(poll, with_receivers=True), budget_s=CALL_TIMEOUT_S)
            self._receiver_queues, self._receiver_queues_expire_at = polled.receivers, now + BATCH_S
            return polled
        return await self._lanes.read(poll, budget_s=CALL_TIMEOUT_S)

    def _get_status(self, polled: PollResult) -> RelayStatus:
        rows = [row for queue_rows in polled.queues.values() for row in queue_rows]
        are_all_for_others = polled.is_complete and self._sender.are_for_other_workers(rows, self._worker)
        return RelayStatus(
            can_hand_over=are_all_for_others and self.leadership.can_resign_now,
            can_start_task=self._can_start_task(),
            max_unclaimed=min(self._batch_size, self._unclaimed.free_capacity) if self._can_record else 0,
            has_own_work=self._was_batch_full or self.poll_timer.has_just_written,
        )

    async def _queues_with_one_sender(self) -> set[str]:
        """Apply `queues_with_one_sender` to a list of receivers that is cached for BATCH_S.

        A newly started receiver usually leaves the leader's rows alone for longer than that. But if it has work of its
        own (`has_own_work`), it claims the due rows at once, and these can include one that the leader has sent without
        a claim and not yet marked. Within one application, that is harmless.
        """
        if (now := time.monotonic()) >= self._receiver_queues_expire_at:
            self._receiver_queues = await self._outbox.receiver_queues()
            self._receiver_queues_expire_at = now + BATCH_S
        return queues_with_one_sender(self._receiver_queues, self._queue_id)

    def _start_unclaimed_sends(self, polled: PollResult) -> int:
        for queue_id, rows in polled.queues.items():
            self._unclaimed.track(queue_id, rows)
            self._start_send(self._send_unclaimed(queue_id, rows))
        return len(polled.keys)

    def _start_send(self, sending: Coroutine[Any, Any, None]) -> None:
        self.poll_timer.note_rows_found()
        self._send_tasks.add(asyncio.create_task(sending, name="receiver-relay"))

    async def _claim(self, polled: PollResult) -> int:
        for queue_id in polled.queues:
            # An ambiguous row is claimed too, so that the sender can refuse it.
            is_ambiguous = queue_id == NO_QUEUE and bool(await self._outbox.other_queues())
            record_queue = queue_id == NO_QUEUE and not is_ambiguous
            claim = partial(
                claims.claim,
                queue_id=queue_id,
                relay_queue_id=self._queue_id,
                record_queue=record_queue,
                sent=self._unclaimed.keys,
            )
            try:
                rows = await self._lanes.run(partial(claim, limit=self._batch_size), budget_s=CALL_TIMEOUT_S)
            except NotCommitted as error:
                if error.errno != LOCK_WAIT_TIMEOUT:
                    raise
                await self._send_in_place(queue_id, claim, is_ambiguous)
                continue
            if rows:
                self._start_send(self._send_claimed(queue_id, rows, is_ambiguous))
                return len(rows)
        return 0

    def _start_blocked_checks(self) -> None:
        """Start checking the blocked rows in an asyncio task, so that a long check does not hold up the sending."""
        if self._check_task is not None and self._check_task.done():
            self._check_task.result()
            self._check_task = None
        # `_next_check_at` is 0 until the first call, so this warns only once.
        if self.check_blocked is None and not self._next_check_at:
            _log.warning("tasks wait in the outbox", reason="only the receiver of an App releases tasks with `after`")
        self._next_check_at = time.monotonic() + BLOCKED_CHECK_INTERVAL_S
        if self._check_task is None and self.check_blocked is not None:
            self._check_task = asyncio.create_task(self._run_blocked_checks(self.check_blocked), name="receiver-joins")

    @watched("joins")
    async def _run_blocked_checks(self, check_blocked: Callable[[], Awaitable[int]]) -> None:
        await self._unclaimed.flush()  # a check finds an awaited task's result by the task id in its row
        try:
            while not self._draining.is_set() and await check_blocked():
                self.poll_timer.note_activity()
            self._log_recovery("joins")
        except (NotCommitted, CommitUnconfirmed, OrbitError) as error:
            if isinstance(error, NotCommitted) and not error.kind.is_transient:
                self._log_wait_reason(f"tasks with `after` cannot be checked: {error}")
                await asyncio.sleep(MAX_ERROR_PAUSE_S)
            else:
                self._log_failure("joins", error)
            await asyncio.sleep(random.random())  # noqa: S311

    async def _send_in_place(
        self, queue_id: str, claim: Callable[..., Awaitable[list[DueTask]]], is_ambiguous: bool
    ) -> None:
        """Send the due rows once, while a lock of the application keeps their claims and outcomes from being stored.

        As no row can be marked as submitted, all are sent again every LEASE_S seconds (`repeat`). In between, only new
        rows are sent, which have no `reason` yet; see `claims.InPlaceClaim`.
        """
        self._log_wait_reason(LOCKED_REASON)
        in_place = claims.InPlaceClaim(repeat=time.monotonic() >= self._resend_at.get(queue_id, 0))
        while not self._draining.is_set() and (
            rows := await self._lanes.run(
                partial(claim, limit=self._batch_size, in_place=in_place), budget_s=CALL_TIMEOUT_S
            )
        ):
            self._adjust_batch_size(await self._sender.send(rows, self._worker, is_ambiguous=is_ambiguous))
            await self._back_off()
            in_place = in_place._replace(at=rows[-1].due_at.decode(), key=rows[-1].key)
        if in_place.repeat:
            self._resend_at[queue_id] = time.monotonic() + LEASE_S

    @watched("relay")
    async def _send_claimed(self, queue_id: str, rows: list[DueTask], is_ambiguous: bool) -> None:
        await self._record_outcomes(queue_id, await self._submit(rows, is_ambiguous=is_ambiguous), is_claimed=True)

    @watched("relay")
    async def _send_unclaimed(self, queue_id: str, rows: list[DueTask]) -> None:
        """A failure is recorded at once, because its row may have to be sent again."""
        outcomes = await self._submit(rows, is_ambiguous=False)
        self._unclaimed.add(queue_id, outcomes)
        is_awaited = any(self.is_awaited(row.handler.decode(errors="replace")) for row in rows)
        if is_awaited or any(outcome.state is not RowState.SUBMITTED for outcome in outcomes.values()):
            await self._unclaimed.flush()

    async def _submit(self, rows: list[DueTask], *, is_ambiguous: bool) -> dict[DueTask, SendResult]:
        outcomes = await self._sender.send(rows, self._worker, is_ambiguous=is_ambiguous)
        self._adjust_batch_size(outcomes)
        self._log_outcomes(outcomes)
        return outcomes

    @watched("relay")
    async def _record_outcomes(
        self, queue_id: str, outcomes: Mapping[DueTask, SendResult], *, is_claimed: bool
    ) -> list[DueTask] | None:
        """Store the rows' next states. Return the rows that were skipped because of a lock, or None after a failure.

        After a failure, the relay sends nothing without a claim until this works again. The cause may be a lock of the
        application, and only the path with a claim can work around that; see `_send_in_place`.
        """
        record_queue = queue_id == NO_QUEUE and not is_claimed  # a claim has already recorded the queue
        record = partial(
            claims.record_outcomes,
            queue_id=queue_id,
            outcomes=outcomes,
            relay_queue_id=self._queue_id,
            record_queue=record_queue,
        )
        try:
            locked_rows = await retry_transient(
                partial(self._lanes.run, record, budget_s=CALL_TIMEOUT_S), tries=2, pause_s=0.1, idempotent=True
            )
        except (NotCommitted, CommitUnconfirmed) as error:
            _log.warning("outbox not updated", reason=str(error), effect="these tasks are sent again with their keys")
            locked_rows = None
        self._can_record = locked_rows is not None
        return locked_rows

    def _adjust_batch_size(self, outcomes: dict[DueTask, SendResult]) -> None:
        """A proxy can refuse a whole request because of one task, and smaller batches isolate that task."""
        if all(outcome.state is RowState.WAITING for outcome in outcomes.values()):
            self._failed_batches, self._batch_size = self._failed_batches + 1, max(1, len(outcomes) // 2)
        else:
            self._failed_batches, self._batch_size = 0, min(SUBMIT_MAX, 2 * self._batch_size)

    def _log_outcomes(self, outcomes: dict[DueTask, SendResult]) -> None:
        counts = Counter(outcome.state for outcome in outcomes.values())
        self.submitted += counts[RowState.SUBMITTED]
        if counts[RowState.SUBMITTED]:
            _log.info("tasks submitted", count=counts[RowState.SUBMITTED])
        if counts[RowState.REFUSED]:
            for row, outcome in outcomes.items():
                if outcome.state is RowState.REFUSED:
                    _log.error("task refused", key=row.key, reason=outcome.reason, todo="run: receiver outbox list")
        self._log_wait_reason(
            next((outcome.reason for outcome in outcomes.values() if outcome.state is RowState.WAITING), None)
        )

    def _log_failure(self, step: str, error: Exception) -> None:
        """Only the first failure in a row is logged, because the step is repeated about twice a second."""
        if step not in self._failing_steps:
            self._failing_steps.add(step)
            _log.warning("relay interrupted", step=step, reason=str(error), effect="it keeps trying")

    def _log_recovery(self, step: str) -> None:
        if step in self._failing_steps and not self._draining.is_set():  # a drain skips the step
            self._failing_steps.remove(step)
            _log.info("relay works again", step=step)

    def _log_wait_reason(self, reason: str | None) -> None:
        if reason not in {None, self._logged_reason}:
            _log.warning("tasks wait in the outbox", reason=reason)
        self._logged_reason = reason
