"""`Run`, the state that all calls of `once` and `first_time` share during one attempt of a task.

It says under which name their receipts are stored, and when the attempt must stop instead of committing more. A receipt
is the row by which a later attempt knows that a call has committed.

Receipts belong to a history: a task together with all its retries. A history is named by the operation key (the
idempotency key) of its first task. An operator's retry keeps that key, and so does a task that is submitted again
because Orbit has lost it. An id of Celery would not do, because an application can use it again.
"""

from __future__ import annotations

import hashlib
import os
import threading
from functools import cached_property
from logging import getLogger
from typing import TYPE_CHECKING, Any, Final

from orbit.mysql.dsn import DSN
from orbit.protocol.json import strict
from orbit.runtime.settings import Environment
from orbit.sdk.runner.current import ATTEMPT, RUNNING, CancelledOnRequest, GaveWay, Stopped
from orbit.sdk.runner.handlers import StopReason, WorkerInterrupted
from receiver.app.exactly_once import CELERY
from receiver.config.names import DSN_VARIABLE
from receiver.handler.origin import ORIGIN
from receiver.receipts.content import Conflict, differs
from receiver.receipts.receipt_cache import ReceiptCache

if TYPE_CHECKING:
    from collections.abc import Mapping

    from orbit.sdk.runner.current import RunningAttempt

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
        self.is_retry = self.context.retry_of is not None
        """Whether the task or an operator has asked for a retry. It is false for a new attempt after a crash or a
        deploy."""
        self.is_wholly_in_once = False
        """Whether the task is known to be wholly inside `once`, so that it calls no other function without a key."""
        self.places_without_key: dict[str, object] = {}
        """For each scope, the line that has called `first_time` without a key."""
        self.failed_without_key: set[str] = set()
        """The functions whose calls without a key were rolled back."""

    @cached_property
    def scope(self) -> str:
        """Tells apart tasks with the same key, as of two applications. It is stored, so it may never change."""
        payload_sha256 = hashlib.sha256(strict.canonical(self.attempt.payload)).hexdigest()
        return f"{self.attempt.handler.capability.handler} {payload_sha256}"

    @cached_property
    def columns(self) -> dict[str, Any]:
        """The values that all receipts of this run have."""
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
            return DSN.parse(Environment(self._variables()).secret(DSN_VARIABLE), source=DSN_VARIABLE).database
        except ValueError:
            return None

    def check_can_have_receipt(self, used_by: str = "once") -> None:
        """Raise RuntimeError if a call cannot have a receipt now."""
        if self.task_key is None:
            raise logged_error(f"{used_by} needs the task's key, which this Orbit does not send; upgrade it")

    def require_same_content(self, stored: str | None, given: str | None, call: str) -> None:
        """Raise Conflict if two digests differ. The attempt then commits nothing more, and cannot succeed.

        The work is divided in another way now, so any further step could repeat rows.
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
        self.attempt.can_stop_anywhere |= is_step and self.is_idempotent
        self.check_before_commit()
        should_hand_over = (
            is_step and self.is_idempotent and self.attempt.is_draining() and self._can_resume_elsewhere()
        )
        if should_hand_over or self.attempt.stop is GaveWay:
            raise self.attempt.record_stop(GaveWay)

    def check_before_commit(self) -> None:
        """Raise the exception that stops the attempt, and record it there, if nothing more may be committed.

        A drain is no reason: a call that is already running may still commit.
        """
        if (stop := self.reason_to_stop()) is not None:
            raise self.attempt.record_stop(stop)
        if self.attempt.transactions.is_aborted:
            raise Stopped  # the task has failed in another thread, and keeps that outcome

    def reason_to_stop(self) -> type[BaseException] | None:
        """Return the class of the exception that must end the attempt, if any. Only an exception can stop a thread."""
        if self.attempt.stop not in {None, GaveWay}:
            return self.attempt.stop
        if self.context.cancelled.reason is StopReason.CANCEL_REQUESTED:
            return CancelledOnRequest
        if self.attempt.ends_its_process:
            return WorkerInterrupted
        # After a freeze, the clock knows first that the lease is over. Retention may have removed receipts by then.
        return Stopped if self.context.cancelled.is_set() or self.attempt.is_overdue() else None

    def _variables(self) -> Mapping[str, str]:
        return os.environ

    def _can_resume_elsewhere(self) -> bool:
        return self.context.attempt_number < self.context.max_attempts


def current_run(used_by: str = "once") -> Run | None:
    """Return the run of the calling task, or None outside of a task. Raises RuntimeError if that is in doubt."""
    if (attempt := ATTEMPT.get()) is None:
        is_result_function = ORIGIN.get() is not None  # the inbox applies that once
        if RUNNING and not is_result_function and threading.current_thread() is not threading.main_thread():
            raise logged_error(_IN_THREAD_MESSAGE.format(used_by))
        return None
    if attempt not in RUNNING:
        raise logged_error(AFTER_END_MESSAGE.format(used_by))
    if Run not in attempt.state:
        if attempt.handler.capability.payload_version == CELERY:  # a task that only runs Celery's hooks
            raise logged_error(IN_HOOK_MESSAGE.format(used_by))
        attempt.state.setdefault(Run, Run(attempt))
    run: Run = attempt.state[Run]
    return run
