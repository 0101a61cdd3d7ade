"""The checks around each Celery task in a worker's main process: revocations, termination and rate limits.

This adds what Celery's worker does to `AppGate`. The runner calls `check`, `admit`, `began`, `ended` and `may_wait`, in
this order.
"""

from __future__ import annotations

import asyncio
import math
import signal
import time
from collections import Counter
from dataclasses import dataclass
from functools import cached_property
from typing import TYPE_CHECKING, Any, Final, NamedTuple

from celery.utils.time import rate
from celery.worker.state import REVOKE_EXPIRES

from orbit.protocol.celery_names import LARGE_HANDLER, OTHER_QUEUE_HANDLER
from orbit.protocol.json import strict
from orbit.protocol.worker.attempt import RETRY_AFTER_MS_MAX
from orbit.runtime.logs import get_logger
from orbit.sdk.runner.outcome import Crashed, Failed, Returned, Uncalled, Withdrew
from orbit.sdk.runner.processes.children import ChildCall
from receiver.app.gate import AppGate
from receiver.app.revoked import RevocationLookup
from receiver.celery.backend import is_used_by
from receiver.celery.messages import envelope, first_sent
from receiver.celery.messages.conversion import (
    ANNOUNCE_HANDLER,
    LARGE_ANNOUNCE_HANDLER,
    PAYLOAD_VERSION,
    parse_stored_message,
)
from receiver.celery.sending import revoking
from receiver.celery.worker.rates import ROUND_TRIP_S, RateLimiter
from receiver.flows.records.results.rows import stored_id
from receiver.outbox.poll_timer import note_write
from receiver.outbox.records.revocations import REVOKED

if TYPE_CHECKING:
    from orbit.protocol.json.strict import Value
    from orbit.protocol.worker.assignment import AssignedTask
    from orbit.sdk.runner.call import AnyCall
    from orbit.sdk.runner.outcome import HandlerOutcome
    from receiver.app.definition import App
    from receiver.celery.messages.conversion import Message

RATE_LIMITED: Final = "CELERY_RATE_LIMITED"

TERMINATE_POLL_INTERVAL_S: Final = 0.5

_log: Final = get_logger(__name__)


class ActiveTask(NamedTuple):
    """A running task, for `celery inspect active`. `started_at` is a Unix time."""

    message: Message
    pid: int
    started_at: float


@dataclass(slots=True)
class _RunningTask:
    task: AssignedTask
    celery_id: str
    started_at: float
    terminate_signal: str | None = None


class CeleryGate(AppGate):
    """The gate of a worker with Celery tasks. Only `active` and `totals` may be used from other threads."""

    def __init__(self, app: App) -> None:
        super().__init__(app)
        self._running: dict[AnyCall, _RunningTask] = {}
        self._termination_watcher: asyncio.Task[None] | None = None
        self._rate_limiters: dict[str, RateLimiter] = {}
        self._waiting_in_slots = 0
        self.totals: Counter[str] = Counter()

    def active(self) -> list[ActiveTask]:
        return [
            ActiveTask(parse_stored_message(strict.canonical(running.task.payload)), call.pid, running.started_at)
            for call, running in self._running.copy().items()
        ]

    def lookup_for(self, key: str | None, payload_version: str, payload: Value) -> RevocationLookup | None:
        """Return the query for the revocations that apply to a task, or None if it cannot be revoked.

        As in Celery, an application can use a revoked id again after `REVOKE_EXPIRES` (`reach_s`). So a revocation does
        not apply to a task that was sent more than that much later, and the query needs the time of sending; see
        `messages.first_sent`.
        """
        if not _is_celery_payload(payload_version):
            return super().lookup_for(key, payload_version, payload)
        if not isinstance(payload, dict) or (headers := _task_headers(payload_version, payload)) is None:
            return None
        origin = first_sent.from_message(payload, key)
        result_id = stored_id(headers.get("id")) if self._has_our_backend else None
        return RevocationLookup(
            key=origin.key or "",
            targets=revoking.targets_matching(headers),
            reach_s=REVOKE_EXPIRES,
            sent_by=origin.at,
            result_id=result_id,
        )

    @cached_property
    def _has_our_backend(self) -> bool:
        return self._app.celery is not None and is_used_by(self._app.celery)

    async def admit(self, task: AssignedTask) -> HandlerOutcome | None:
        """Apply the rate limit. Return None once the task may start, or else the outcome to report. Safe to cancel.

        A task that is too early either waits here, or is *postponed*: it goes back to Orbit as a retryable failure with
        a delay, which uses one of its attempts. `rates` explains the turns at which postponed tasks come back.
        """
        if self._is_late_revocation_notice(task):
            # Report the internal task as done without running it, so that it does not store REVOKED.
            return Returned(None)
        if (limiter := self._rate_limiter_for(task)) is None:
            return None
        now = time.monotonic()
        # `arrive` only knows the turns that this worker has given. Only a first attempt can be postponed without a
        # turn, so a task in its third attempt is taken to have had one, perhaps from another worker.
        had_turn = limiter.arrive(task.task_id, now) or task.attempt_number >= 3
        if not self._may_keep_slot(task, limiter, now, had_turn=had_turn):
            delay_s = limiter.postpone(task.task_id, now, is_new=task.attempt_number == 1)
            delay_ms = min(math.ceil(1000 * delay_s), RETRY_AFTER_MS_MAX)
            return Failed(RATE_LIMITED, retryable=True, details=None, retry_after_ms=delay_ms)
        if not (wait_s := limiter.reserve_start(now)):
            return None
        self._waiting_in_slots += 1
        try:
            await asyncio.sleep(wait_s)
        finally:
            self._waiting_in_slots -= 1
        # The task may have been revoked during the wait.
        return await self.check(task)

    def began(self, task: AssignedTask, call: AnyCall) -> None:
        """As in Celery, only a task in a child process can be terminated."""
        if (headers := _task_headers(task.payload_version, task.payload)) is None:
            return
        self._running[call] = _RunningTask(task, str(headers.get("id")), time.time())
        self.totals[str(headers.get("task"))] += 1
        if call.killable and (self._termination_watcher is None or self._termination_watcher.done()):
            self._termination_watcher = asyncio.create_task(
                self._watch_for_terminations(), name="receiver-celery-terminate"
            )

    def ended(self, call: AnyCall) -> HandlerOutcome | None:
        """Return the outcome of a call. One that we have terminated counts as revoked, unless it had its own outcome.

        Otherwise it would look like a crash, which an operator has to review.
        """
        running = self._running.pop(call, None)
        if running and isinstance(running.task.payload, dict) and envelope.may_have_steps(running.task.payload):
            # A child process may have written a step to the outbox. It cannot wake the relay of this process, so do
            # that here.
            note_write()
        if running and running.terminate_signal and isinstance(call.outcome, Crashed | Uncalled):
            # Orbit only accepts "cancelled" after a request to cancel the task. The revocation is only a row in the
            # application's database, so Orbit has had no such request. `asks` makes the runner send one.
            return Withdrew(REVOKED, strict.canonical({"signal": running.terminate_signal}).decode(), asks=True)
        return call.outcome

    def may_wait(self, task: AssignedTask, result: str | None) -> bool:
        """Whether Orbit may deliver this success later, in a batch with others, because nothing is waiting for it."""
        # `receiver work` only sets `has_blocked` if this process passes its results to our App. Otherwise, we cannot
        # know what storing one sets off, and the base class says no.
        app_gets_results = self.has_blocked is not None
        if not app_gets_results or not _is_celery_payload(task.payload_version):
            return super().may_wait(task, result)
        # `has_blocked()` does not matter here, because the option `after` cannot name a Celery task.
        if task.handler in {ANNOUNCE_HANDLER, LARGE_ANNOUNCE_HANDLER} and result is not None:
            # This internal task's result has what the result backend must store for another task, for example one that
            # has crashed, or whose own result had no room for it all. That task has ended earlier, so add no further
            # delay. A chord may also need those states.
            return False
        name = (
            task.labels.get("task", task.handler)
            if task.handler in {OTHER_QUEUE_HANDLER, LARGE_HANDLER}
            else task.handler
        )
        return self._is_only_stored(name, task, result) and not self._is_awaited(task)

    def _is_awaited(self, task: AssignedTask) -> bool:
        """Whether a caller of `AsyncResult.get` is known to wait for the task's value. No I/O.

        This only knows the callers that a query of `lookup_for` has found. One who began to wait later is missed.
        """
        if self.revoked is None or (headers := _task_headers(task.payload_version, task.payload)) is None:
            return False
        return stored_id(headers.get("id")) in self.revoked.awaited

    async def _watch_for_terminations(self) -> None:
        while self._running:
            calls = list(self._running)
            await asyncio.sleep(TERMINATE_POLL_INTERVAL_S)
            await asyncio.gather(*map(self._terminate_if_revoked, calls))

    async def _terminate_if_revoked(self, call: AnyCall) -> None:
        if (running := self._running.get(call)) is None or not isinstance(call, ChildCall):
            return
        revocation = await self._revocation_of(running.task)
        signal_name = revocation.terminate_signal if revocation else None
        # Every poll finds the revocation again, so a signal is only sent if it differs from the last one.
        if signal_name and signal_name != running.terminate_signal and call.outcome is None:
            _log.info("terminating a revoked task", celery_id=running.celery_id, signal=signal_name)
            running.terminate_signal = signal_name
            call.terminate(signal.Signals.__members__.get(signal_name, signal.SIGTERM))

    def _is_late_revocation_notice(self, task: AssignedTask) -> bool:
        """Whether this is the notice of a revocation, and all the revoked tasks are already running in this worker.

        For running tasks, the revocation has come too late, so they keep their states, as in Celery.
        """
        if not _is_celery_payload(task.payload_version) or task.handler_version != revoking.NOTICE_VERSION:
            return False
        revoked_ids = task.payload.get(revoking.NOTICE_IDS_FIELD) if isinstance(task.payload, dict) else None
        running_ids = [running.celery_id for running in self._running.values()]
        return isinstance(revoked_ids, list) and all(celery_id in running_ids for celery_id in revoked_ids)

    def _rate_limiter_for(self, task: AssignedTask) -> RateLimiter | None:
        """The limit is read each time, because remote control can change it."""
        celery, headers = self._app.celery, _task_headers(task.payload_version, task.payload) or {}
        name = str(headers.get("task"))
        limit = getattr(celery.tasks.get(name), "rate_limit", None)
        if not limit or celery.conf.worker_disable_rate_limits or not (per_second := rate(limit)):
            return None
        if name not in self._rate_limiters or self._rate_limiters[name].interval_s != 1 / per_second:
            self._rate_limiters[name] = RateLimiter(1 / per_second)
        return self._rate_limiters[name]

    def _may_keep_slot(self, task: AssignedTask, limiter: RateLimiter, now: float, *, had_turn: bool) -> bool:
        """Whether a task starts or waits here. In its last attempt it must, because going back needs another one."""
        if task.attempt_number >= task.max_attempts:
            return True
        wait_s = limiter.wait_s(now)
        if not had_turn:
            return not wait_s and not limiter.has_backlog(now)
        leaves_half_free = 2 * self._waiting_in_slots < self._app.concurrency
        return not wait_s or (wait_s <= ROUND_TRIP_S and leaves_half_free)


def _is_celery_payload(payload_version: str) -> bool:
    return payload_version.startswith(PAYLOAD_VERSION)


def _task_headers(payload_version: str, payload: Value) -> dict[str, Any] | None:
    """Return the headers of a Celery task's message, or None for any other payload.

    It is also None for our internal tasks, whose messages have the field `end`. They have the headers of the task that
    they are about, but that task's revocation or rate limit must not hold them up.
    """
    if not _is_celery_payload(payload_version) or not isinstance(payload, dict) or "end" in payload:
        return None
    headers = payload.get("headers")
    return headers if isinstance(headers, dict) else None
