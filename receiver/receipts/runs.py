"""`Run`, the state that all calls of `once` and `first_time` share during one attempt of a task.

Receipts belong to a history. A history is named by the operation key (the idempotency key) of its first task, which is
`task_key` here, and is not the key of a step. An operator's retry keeps that key, and so does a task that is submitted
again because Orbit has lost it. An id of Celery would not do, because an application can use it again.

The checks stop an attempt with one of these exceptions. It is also recorded on the attempt, so that it decides the
outcome even if the task catches it.

- GaveWay: the worker is shutting down, nothing is half done, and another worker will go on.
- CancelledOnRequest: somebody has cancelled the task, and nothing is half done.
- WorkerInterrupted: the worker has interrupted the child process that runs the task.
- Stopped: the attempt may not go on for any other reason, as after losing its lease, and its effect is unknown.
- Conflict: a call has other content than the one that an earlier attempt has committed.
- AmbiguousCall: no recorded fact says whether an earlier attempt has done a call's work, or that of its callbacks.
"""

from __future__ import annotations

import hashlib
import threading
from contextlib import contextmanager
from functools import cached_property
from logging import getLogger
from typing import TYPE_CHECKING, Any, Final

from orbit.mysql.dsn import DSN
from orbit.protocol.celery import PAYLOAD_VERSION as CELERY_PAYLOAD_VERSION
from orbit.protocol.json import strict
from orbit.protocol.receipts import RERUN_LABEL, Receipts
from orbit.runtime.settings import Environment
from orbit.runtime.variables import VARIABLES
from orbit.sdk.runner.current import ATTEMPT, RUNNING, CancelledOnRequest, GaveWay, Stopped
from orbit.sdk.runner.handlers import StopReason, WorkerInterrupted
from orbit.sdk.runner.review import NeedsReview
from receiver.core.config.names import DSN_VARIABLE
from receiver.core.context.origin import ORIGIN, REPLAYED_TASK
from receiver.django.own_pool import get_pool
from receiver.receipts.content import Conflict, differs
from receiver.receipts.receipt_cache import ReceiptCache

if TYPE_CHECKING:
    from collections.abc import Iterator, Mapping

    from orbit.sdk.runner.current import RunningAttempt
    from receiver.outbox.connections import OwnConnections

IN_HOOK_MESSAGE: Final = (
    "{} cannot be used in this hook or errback, which Celery calls after its task has ended; send a task from it, or"
    " put @once directly on the errback's function"
)
AFTER_END_MESSAGE: Final = "{} was called after its task had ended; let the task wait for its threads and asyncio tasks"
_IN_THREAD_MESSAGE: Final = (
    "{} was called in a thread that does not know its task; start the thread's work with"
    " contextvars.copy_context().run, and wait for it in the task"
)

_standard_log: Final = getLogger("receiver.once")


def logged_error(message: str) -> RuntimeError:
    """Return the error for a call that writes nothing. It is also logged, because many loops catch every exception."""
    _standard_log.error("%s", message)
    return RuntimeError(message)


class Run:
    """What the calls of `once` share during one attempt. Celery has a subclass."""

    def __init__(self, attempt: RunningAttempt) -> None:
        self.attempt, self.context = attempt, attempt.context
        self.is_idempotent = attempt.is_idempotent or attempt.handler.is_idempotent
        self.task_key = self.context.key
        self.celery_id: str | None = None
        self.receipt_cache = ReceiptCache()
        self._counting = threading.Lock()
        self._committed = self._found = 0
        self.is_wholly_in_once = False
        """Whether `@once` is known to wrap the task's whole function."""
        self.is_in_exactly_once = False
        """Whether the function of a task with that option is running."""
        self.places_without_key: dict[str, object] = {}
        """Maps `scope` to the first place that has called `first_time` without a key, as (code object, line number)."""

    @cached_property
    def scope(self) -> str:
        """The task's name and the digest of its payload, which are part of each receipt's identity.

        They tell apart two tasks with the same idempotency key, as from two applications. The text is stored, so it may
        never change.
        """
        payload_sha256 = hashlib.sha256(strict.canonical(self.attempt.payload)).hexdigest()
        return f"{self.attempt.handler.capability.handler} {payload_sha256}"

    @cached_property
    def columns(self) -> dict[str, Any]:
        return {
            "task_key": self.task_key,
            "queue_id": self.attempt.queue_id,
            # As hexadecimal digits, no character set of the application's connection can change it.
            "celery_id_hex": self.celery_id and self.celery_id.encode().hex(),
            "task_id": self.context.task_id,
            "attempt_id": self.context.attempt_id,
        }

    @cached_property
    def database(self) -> str | None:
        """The name of the receiver's database, if this process knows it."""
        try:
            return DSN.parse(Environment(self.variables()).secret(DSN_VARIABLE), source=DSN_VARIABLE).database
        except ValueError:
            return None

    @property
    def is_repeated(self) -> bool:
        """Whether this attempt follows another one, an operator's retry or a retry of Celery."""
        context = self.context
        is_retry = context.retry_of is not None or context.key != self.task_key or RERUN_LABEL in context.labels
        return context.attempt_number > 1 or is_retry

    def count_receipt(self, *, is_new: bool) -> None:
        """Let the task's success say that it relies on one more receipt, so that a replay notices if that is lost."""
        assert self.task_key is not None
        with self._counting:
            self._committed += is_new
            self._found += not is_new
            self.attempt.receipts = Receipts(self._committed, self._found, self.task_key).text

    @contextmanager
    def holding_repeated_tasks(self) -> Iterator[None]:
        """In a rerun, hold the tasks that a block sends, as a replay does. Its lost transaction has sent them too."""
        if RERUN_LABEL not in self.context.labels:
            yield
            return
        token = REPLAYED_TASK.set(self.context.task_id)
        try:
            yield
        finally:
            REPLAYED_TASK.reset(token)

    def stop_for_review(self, place: str) -> BaseException:
        """Record AmbiguousCall on the attempt, and return it. `observe.causes` parses the `place`."""
        return self.attempt.record_stop(type("AmbiguousCall", (NeedsReview,), {"place": place}))

    def own_connections(self) -> OwnConnections:
        """Return a pool for a statement outside of the application's transactions. Raises SettingsError."""
        return get_pool(self.variables)

    def check_can_have_receipt(self, used_by: str = "once") -> None:
        """Raise RuntimeError if a call cannot have a receipt now."""
        if self.task_key is None:
            raise logged_error(f"{used_by} needs the task's key, but this task has none")

    def require_same_content(self, stored: str | None, given: str | None, call: str) -> None:
        """Raise Conflict if this call's content differs from that of the committed call with the same key.

        A difference means that the work is now divided into other steps, so any further step could repeat rows. The
        attempt therefore commits nothing more, and cannot succeed.
        """
        if differs(stored, given):
            message = (
                f"{call}, which an earlier attempt has committed with other content; go back to the earlier code or"
                " input, and retry the task"
            )
            _standard_log.error("%s", message)
            self.attempt.record_stop(Conflict)
            raise Conflict(message)

    def check_before_call(self, *, is_step: bool) -> None:
        """Raise the exception that stops the attempt, and record it there, if no further call may begin.

        While its worker drains, as in a deploy, an idempotent task stops between two steps, and goes on in another
        worker.
        """
        # An idempotent task that works in steps leaves nothing half done when it is interrupted. Orbit's runner reads
        # this flag when it decides the outcome of an attempt that it has interrupted.
        self.attempt.can_stop_anywhere |= is_step and self.is_idempotent
        self.check_before_commit()
        should_hand_over = (
            is_step and self.is_idempotent and self.attempt.is_draining() and self._can_resume_elsewhere()
        )
        # If `stop` is GaveWay already, an earlier call has raised it, and the task has caught it or has other threads.
        if should_hand_over or self.attempt.stop is GaveWay:
            raise self.attempt.record_stop(GaveWay)

    def check_before_commit(self) -> None:
        """Raise the exception that stops the attempt, and record it there, if nothing more may be committed.

        A drain is no reason: a call that is already running may still commit.
        """
        if (stop := self.reason_to_stop()) is not None:
            raise self.attempt.record_stop(stop)
        # `is_aborted` means that the task has already failed, while this call was still running, as in another thread.
        # The stop is not recorded, so that the failure remains the attempt's outcome.
        if self.attempt.transactions.is_aborted:
            raise Stopped

    def reason_to_stop(self) -> type[BaseException] | None:
        """Return the class of the exception that must end the attempt, if any.

        Nothing can interrupt a thread from outside, so a task that runs in one only stops through this check.
        """
        # GaveWay only forbids new calls, and lets running ones commit.
        if self.attempt.stop not in {None, GaveWay}:
            return self.attempt.stop
        if self.context.cancelled.reason is StopReason.CANCEL_REQUESTED:
            return CancelledOnRequest
        # The main thread of this child process has got WorkerInterrupted, and the other threads will end with it.
        if self.attempt.ends_its_process:
            return WorkerInterrupted
        # A process that was suspended can run on before it is told that its lease is over, so `is_overdue` also asks
        # the clock. It must not commit then, because the task's receipts may already have been deleted as old, and a
        # step would be repeated.
        return Stopped if self.context.cancelled.is_set() or self.attempt.is_overdue() else None

    def variables(self) -> Mapping[str, str]:
        """Return the variables that name the receiver's database."""
        return VARIABLES

    def _can_resume_elsewhere(self) -> bool:
        return self.context.attempt_number < self.context.max_attempts


def current_run(used_by: str = "once") -> Run | None:
    """Return the run of the calling task, or None outside of a task. Raises RuntimeError if that is in doubt."""
    if (attempt := ATTEMPT.get()) is None:
        # A result function needs no receipt, because the inbox commits its transaction only once anyway.
        is_result_function = ORIGIN.get() is not None
        # A new thread does not inherit ATTEMPT. So while any attempt is RUNNING in this process, a call from another
        # thread may belong to it, and must not go without a receipt.
        if RUNNING and not is_result_function and threading.current_thread() is not threading.main_thread():
            raise logged_error(_IN_THREAD_MESSAGE.format(used_by))
        return None
    if attempt not in RUNNING:
        raise logged_error(AFTER_END_MESSAGE.format(used_by))
    if Run not in attempt.state:
        # A Celery task has its Run before its function is called. So a Celery message without one is an internal task
        # that only runs the hooks of a task that has ended.
        if attempt.handler.capability.payload_version == CELERY_PAYLOAD_VERSION:
            raise logged_error(IN_HOOK_MESSAGE.format(used_by))
        attempt.state.setdefault(Run, Run(attempt))
    run: Run = attempt.state[Run]
    return run
