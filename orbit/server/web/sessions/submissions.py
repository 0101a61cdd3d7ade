"""Answer a worker's task.submit as POST /v1/tasks would, but also start the task for that worker if it is next."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, cast

from orbit.error_numbers import DUPLICATE_KEY
from orbit.mysql.errors import NotCommitted
from orbit.protocol.errors import ApiError, ErrorCode, InvalidJSON, InvalidValue
from orbit.protocol.http.permissions import Permission
from orbit.protocol.http.tasks import SubmitTask
from orbit.protocol.worker.submission import Submitted
from orbit.server.services.access import require
from orbit.server.services.tasks import submit
from orbit.server.services.workers import new_tasks
from orbit.server.web import documents

if TYPE_CHECKING:
    from orbit.protocol.worker.submission import Submit
    from orbit.server.platform import Platform
    from orbit.server.services.caller import Caller


async def submit_own(platform: Platform, caller: Caller, request: Submit, submitter: new_tasks.Submitter) -> Submitted:
    """Raises ApiError, and the errors of `LanePool.run`. After a cancellation, `new_tasks.recall` finds the start."""
    require(caller, Permission.TASKS_SUBMIT)
    try:
        task, document = await documents.parse(request.task.encode(), SubmitTask, platform.limits)
        checked = submit.check(task, cast("dict[str, Any]", document)["payload"], platform.limits, request.trace)
        made = await submit.submit(platform, caller, request.operation_key, checked, submitter)
    except (InvalidJSON, InvalidValue) as error:
        raise ApiError(ErrorCode.INVALID_ARGUMENT, f"body.task: {error}") from None
    except ApiError as error:
        if error.code is not ErrorCode.TASK_REMOVED:
            raise
        # A frame has no room for the facts, so the caller must ask over HTTP.
        raise ApiError(ErrorCode.IDEMPOTENCY_CONFLICT, error.message) from None
    except NotCommitted as error:
        if error.errno != DUPLICATE_KEY:  # only the receipt of the start can exist already
            raise
        raise ApiError(ErrorCode.IDEMPOTENCY_CONFLICT, "the message id has already started another task") from None
    if isinstance(made, str):
        if task.outbox_row:  # only the answer over HTTP says which row has made that task
            raise ApiError(ErrorCode.IDEMPOTENCY_CONFLICT, "the operation key has a task already; submit it over HTTP")
        return Submitted(operation_key=request.operation_key, task_id=made)
    return Submitted(operation_key=request.operation_key, task_id=made["task_id"], next=submitter.started)
