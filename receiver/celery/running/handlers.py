"""The handlers that a worker calls for the tasks of Orbit whose payloads are Celery messages.

`Handlers.run` is the place to start reading: it takes an ordinary task from its payload to its result.
"""

from __future__ import annotations

from contextlib import AbstractContextManager, contextmanager, suppress
from typing import TYPE_CHECKING, Any, Final

from msgspec import Raw

from orbit.protocol.limits import Limits
from orbit.runtime.logs import get_logger
from orbit.sdk.runner.handlers import TaskContext, WorkerFailure, register
from orbit.sdk.usercode.results import TooLarge, Unfit, text_of
from receiver.celery import backend
from receiver.celery.messages import concurrency, encrypted
from receiver.celery.messages.conversion import (
    ANNOUNCE_HANDLER,
    PAYLOAD_VERSION,
    build_copy,
    find_exactly_once_task,
    is_exactly_once,
    parse_and_decrypt_message,
)
from receiver.celery.other_backends import django_results
from receiver.celery.other_backends.reporting import run_without_collecting
from receiver.celery.results import packing
from receiver.celery.results.reporting import run_and_attach_outcome
from receiver.celery.running import announcing, exactly_once
from receiver.celery.running.announcement import AnnouncementRun
from receiver.celery.running.execution import TaskExecution
from receiver.celery.sending import outages, revoking, writing
from receiver.celery.sending.collecting import OutcomeCollector
from receiver.celery.tracer import errbacks
from receiver.core.context.origin import ORIGIN, Origin
from receiver.core.inbox.cause import RESTORE_KEY_ADVICE
from receiver.core.records import hand_backs
from receiver.encryption.cipher import Damaged, KeyMissing, max_ciphertext_length
from receiver.exactly_once import first_value
from receiver.exactly_once.origins import as_own_task, with_origin_label

if TYPE_CHECKING:
    from collections.abc import Iterator

    from orbit.protocol.events.event import Event
    from receiver.celery.messages.conversion import Message
    from receiver.core.handler.transaction import Transaction

KEY_MISSING: Final = "KEY_MISSING"

_LIMITS: Final = Limits()

_log: Final = get_logger(__name__)


class Handlers:
    """The handlers for one Celery app.

    `keeps_value` names the tasks whose value must be in Orbit's result, because an `on_success` function gets it.
    """

    def __init__(self, celery: Any) -> None:
        self._celery = celery
        self._has_backend = backend.is_used_by(celery)
        self.keeps_value: set[str] = set()

    def run(self, payload: Raw, context: TaskContext) -> object:
        """Run a message, and return the result for Orbit. `worker.gate` has checked its revocation and rate limit."""
        message = concurrency.without_ignored_option(self._parse_message(payload))
        task, headers = self._task_of(message), message["headers"]
        keeps_value = task.name in self.keeps_value

        def work() -> object:
            # Celery's flag `redelivered` says that the task may have run before. With a rate limit, an earlier attempt
            # may only have been sent back for being too early, so the number of attempts does not tell. Orbit's
            # `effect_uncertain` does.
            redelivered = context.effect_uncertain if task.rate_limit else context.attempt_number > 1
            execution = TaskExecution(task, message, redelivered=redelivered)
            if encrypted.is_encrypted_run() and not isinstance(task.backend, backend.Backend):
                execution.refuse_plain_outcome(context)
            execution.receive()
            execution.require_concurrency_key(context)
            with exactly_once.running(self._celery, message):
                value = execution.execute(context)
            shown = value if keeps_value else _json_copy_if_it_fits(task, value)
            return first_value.digest_of(value) if shown is None and is_exactly_once(task) else shown

        with _waiting_for_mysql(task.backend, context), encrypted.track_run(message):
            if not self.has_our_backend(task):
                return run_without_collecting(work, context)
            collector = OutcomeCollector(context.task_id, headers["id"], is_retry=context.retry_of is not None)
            return run_and_attach_outcome(work, collector, headers, context, keeps_value=keeps_value)

    def can_repeat(self, payload: bytes) -> bool:
        """Whether a message can be read, and calls a task with `exactly_once`."""
        try:
            return find_exactly_once_task(self._celery, self._parse_message(Raw(payload))) is not None
        except WorkerFailure:
            return False

    def repeat(self, payload: Raw, context: TaskContext) -> None:
        """In a replay, call the function of a message again if it has `exactly_once`, and otherwise do nothing."""
        message = self._parse_message(payload)
        if find_exactly_once_task(self._celery, message) is not None:
            with encrypted.track_run(message), exactly_once.running(self._celery, message):
                exactly_once.Repetition(self._task_of(message), message).call_function(context)

    async def resubmit(self, tx: Transaction, event: Event) -> None:
        """Send the message of a hand-back again; see `receiver.exactly_once.resubmission`. Safe to cancel.

        Like a requeued message, the new task inherits the lineage, and with it the receipts and next steps.
        """
        from receiver.exactly_once.resubmission import repeat_in_replay  # it needs SQLAlchemy

        was_repeated = await repeat_in_replay(
            register(self.repeat, event.handler or "", "v1", PAYLOAD_VERSION), tx, event
        )
        # With our result backend, the restore has also lost the task's state, which only a worker can store again.
        if was_repeated and hand_backs.handed_back_versions(event) != hand_backs.CELERY_WITH_END:
            return
        message = parse_and_decrypt_message(hand_backs.handed_back_payload(event))
        submission = build_copy(self._celery, message, event.key or event.task_id, include_nested=self._has_backend)
        labels = with_origin_label(submission.options.get("labels") or {})
        with as_own_task():
            statements = writing.build_statements(submission._replace(options=submission.options | {"labels": labels}))
        for statement in statements:
            await tx.execute(statement)

    def announce(self, payload: Raw, context: TaskContext) -> object:
        message = self._parse_message(payload)
        # With ORIGIN set, the tasks that are sent from here get idempotency keys that are derived from this task's key,
        # not random ones. So another attempt of the announcement sends no callback twice.
        ORIGIN.set(Origin(ANNOUNCE_HANDLER, context.key))
        task = self._task_of(message)
        with _waiting_for_mysql(task.backend, context), encrypted.track_run(message):
            if self.has_our_backend(task):
                return announcing.run_with_backend(task, message, context)
            AnnouncementRun(task, message).announce(message["end"])
        return None

    def run_for_any_worker(self, payload: Raw, context: TaskContext) -> object:
        """Run a chord's task or a carrier, which a worker of any queue can take."""
        message = self._parse_message(payload)
        with outages.wait_during_task(context), encrypted.track_run(message), _translating_decryption_errors():
            return announcing.run_for_any_worker(self._celery, message, context)

    def announce_revocation(self, notice: dict[str, list[str]], context: TaskContext) -> None:
        with _waiting_for_mysql(self._celery.backend, context):
            revoking.store_revoked_states(self._celery, notice)

    def has_our_backend(self, task: Any) -> bool:
        """A task can have another backend than its app."""
        return self._has_backend and isinstance(task.backend, backend.Backend)

    def _parse_message(self, payload: Raw) -> Message:
        """Parse and decrypt a payload. Raises WorkerFailure."""
        with _translating_decryption_errors():
            return encrypted.mark_if_task_is_encrypted(self._celery, parse_and_decrypt_message(bytes(payload)))

    def _task_of(self, message: Message) -> Any:
        if (task := self._celery.tasks.get(message["headers"]["task"])) is None:
            raise WorkerFailure("TASK_NOT_LOADED", retryable=True)  # during a deploy, the next worker may have it
        # This is done for each run, because each thread has its own backend.
        errbacks.intercept_inline_errbacks(task.backend)
        return task


def _json_copy_if_it_fits(task: Any, value: object) -> Raw | None:
    """A value that does not fit is no error, because Celery allows any, and Orbit only keeps this copy for display."""
    with suppress(Unfit, TooLarge):
        if not task.ignore_result and (text := text_of(value, _LIMITS)) is not None:
            copy = Raw(text.encode())
            return (
                None
                if encrypted.is_encrypted_run() and max_ciphertext_length(len(copy)) > packing.AVAILABLE_BYTES
                else copy
            )
    return None


@contextmanager
def _translating_decryption_errors() -> Iterator[None]:
    """Turn a missing encryption key or a damaged ciphertext into WorkerFailure.

    Use it only for a block without side effects, because Orbit retries the task after a missing key.

    A key is rarely missing: a task's handler version names its encryption key, and Orbit only gives the task to a
    worker that has it. But the task that sends a chord's callback also reads values that can have other keys.
    """
    try:
        yield
    except KeyMissing as error:
        _log.error("encryption key missing", reason=str(error), todo=RESTORE_KEY_ADVICE)
        raise WorkerFailure(KEY_MISSING, retryable=True, details={"reason": str(error)}) from None
    except Damaged as error:
        raise WorkerFailure("INVALID_PAYLOAD", details={"reason": str(error)}) from None


def _waiting_for_mysql(result_backend: Any, context: TaskContext) -> AbstractContextManager[None]:
    django_results.retry_during_outages(result_backend)
    return outages.wait_during_task(context)
