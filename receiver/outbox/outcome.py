"""Turn Orbit's answer to a submission into the next state of the task's row in the outbox. No I/O."""

from __future__ import annotations

from http import HTTPStatus
from typing import TYPE_CHECKING, Final

from orbit.sdk import ErrorCode, HTTPError, InvalidRequest, OrbitError
from receiver.core.records.outbox.identity import RowName
from receiver.core.records.outbox.states import ALREADY_DONE, KEY_REUSED, OTHER_ARGUMENTS, RowState
from receiver.outbox.keys import share_digest
from receiver.outbox.records.claims import SendResult
from receiver.outbox.records.inserts import DIGEST_LABEL

if TYPE_CHECKING:
    from collections.abc import Callable

    from orbit.protocol.http.tasks import RemovedTask
    from orbit.sdk.http.tasks import SubmitResult

MAX_REASON_LENGTH: Final = 500


DAMAGED: Final = SendResult(RowState.REFUSED, "somebody has changed the column request, so it cannot be read")
AMBIGUOUS_QUEUE: Final = SendResult(
    RowState.REFUSED,
    "it names no queue, but receivers of several queues use this database. Give further tasks a queue_id, or set"
    " ORBIT_QUEUE_ID. After a restore or a crash, it may already have gone to its queue, and would run again in"
    " another. With the credentials of its queue, run: receiver outbox retry KEY --to-this-queue",
)
OLDER_THAN_RETENTION: Final = SendResult(
    RowState.REFUSED,
    "it is older than tasks that Orbit's retention has removed. If a restore has brought this row back, its task may"
    " already have run, and Orbit would not recognise the key",
)
_KEY_REUSED: Final = SendResult(RowState.REFUSED, KEY_REUSED)
_RUN_ANYWAY: Final = (
    "Discard it, or to run it all the same, run: receiver prune --keys --key KEY && receiver outbox retry KEY"
)
_REMOVED_OTHER_WORK: Final = SendResult(
    RowState.REFUSED, f"its key belongs to a task with other content, which retention has removed. {_RUN_ANYWAY}"
)
_REMOVED_UNDONE: Final = SendResult(
    RowState.REFUSED,
    "its key belongs to a task that has failed, was cancelled or had its result discarded, and that retention has"
    f" removed. {_RUN_ANYWAY}",
)
_REMOVED_OCCURRENCE: Final = SendResult(
    RowState.REFUSED,
    "its key is that of a schedule's occurrence, which may have run: retention has removed the schedule's tasks of that"
    f" time. Check your own tables. {_RUN_ANYWAY}",
)

_PERMANENT_ERRORS: Final = frozenset(
    {ErrorCode.INVALID_ARGUMENT, ErrorCode.IDEMPOTENCY_CONFLICT, ErrorCode.PAYLOAD_TOO_LARGE}
)


def classify_answer(
    result: SubmitResult,
    *,
    is_only_task: bool,
    has_derived_key: bool = False,
    digest: str | None = None,
    is_own: Callable[[RowName | None], bool] = lambda _: True,
) -> SendResult:
    """Return the next state of a row from Orbit's answer.

    The row is only REFUSED if the task itself is at fault. After any other error, such as a revoked credential, it
    waits for another try. A proxy's status 413 (too large) is only this task's fault if it `is_only_task` of the
    request.

    If Orbit has a task with this key already, `is_own` says whether it was made for this row; see `identity`.

    Orbit answers with a conflict if it already has a task with this idempotency key and other content.

    - If the payload is the same, the row counts as submitted. Only the options differ, which a release of the
      application may have changed. Payloads whose texts always differ, such as encrypted ones, are compared by
      `digest`, a digest of the arguments.
    - Otherwise, if the row `has_derived_key`, the handler was called again after a restore of the database. An operator
      decides whether the first task's result still fits.
    """
    if not isinstance(result, OrbitError):
        is_row_of_task = result.created or is_own(RowName.parse(result.task.outbox_row or None))
        return SendResult(RowState.SUBMITTED, task_id=result.task.task_id) if is_row_of_task else _KEY_REUSED
    if not isinstance(result, HTTPError):
        return SendResult(RowState.REFUSED if isinstance(result, InvalidRequest) else RowState.WAITING, str(result))
    if result.code == ErrorCode.TASK_REMOVED:
        return _classify_removed(result.removed, has_derived_key=has_derived_key)
    if (earlier := result.earlier) is not None:
        if earlier.same_payload or share_digest(digest, earlier.labels.get(DIGEST_LABEL)):
            is_row_of_task = is_own(RowName.parse(earlier.outbox_row or None))
            return SendResult(RowState.SUBMITTED, task_id=earlier.task_id) if is_row_of_task else _KEY_REUSED
        if has_derived_key:
            return SendResult(RowState.REFUSED, OTHER_ARGUMENTS, earlier.task_id)
    is_permanent = result.code in _PERMANENT_ERRORS or (
        is_only_task and result.status == HTTPStatus.REQUEST_ENTITY_TOO_LARGE
    )
    # `str(result)` would include the id of the HTTP request. Without it, many rows have the same reason, and can be
    # updated with one statement.
    reason = f"{result.code}: {result.message}" if result.code else str(result)
    if result.code == ErrorCode.IDEMPOTENCY_CONFLICT:
        reason += "; discard it. Only if it is other work than that task, write it again with a new key"
    return SendResult(RowState.REFUSED if is_permanent else RowState.WAITING, reason[:MAX_REASON_LENGTH])


def _classify_removed(task: RemovedTask | None, *, has_derived_key: bool) -> SendResult:
    """No result will come for such a row. Work that was not done cannot be retried any more, so an operator decides."""
    if task is None:
        return _REMOVED_OCCURRENCE
    if not (task.same_payload or has_derived_key):
        return _REMOVED_OTHER_WORK
    if not task.succeeded:
        return _REMOVED_UNDONE
    return SendResult(RowState.DISCARDED, ALREADY_DONE)
