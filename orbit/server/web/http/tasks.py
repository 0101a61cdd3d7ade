"""The operations on tasks: submit, read, list, cancel, resolve and retry."""

from __future__ import annotations

import json
from typing import Final

from orbit.protocol.celery import parse_celery_id
from orbit.protocol.errors import ErrorCode, InvalidValue
from orbit.protocol.http.causes import TaskCauses
from orbit.protocol.http.celery import CeleryHistory
from orbit.protocol.http.due import DueTasks
from orbit.protocol.http.history import AttemptPage, AuditPage, EventPage
from orbit.protocol.http.permissions import Permission
from orbit.protocol.http.search import FoundTasks, SearchTasks, TaskFigures
from orbit.protocol.http.tasks import (
    CancelTask,
    ResolveTask,
    RetryTask,
    SubmitTask,
    Task,
    TaskAccepted,
    TaskPage,
    TaskState,
)
from orbit.protocol.json.values import parse_counter, parse_key, parse_time
from orbit.protocol.limits import Limits
from orbit.protocol.schemas import worker_schema
from orbit.server.offload import offload
from orbit.server.services.tasks import cancel, celery, listing, read, recovery, search, submit
from orbit.server.web.http.batch import BATCH
from orbit.server.web.http.endpoint import Answer, Call, Endpoint, Query
from orbit.server.web.http.paging import PAGING, paging, place

_REFUSED: Final = frozenset({ErrorCode.STATE_CONFLICT})


async def _submit_task(call: Call) -> Answer:
    payload = call.document["payload"] if isinstance(call.document, dict) else None
    size = len(bytes(call.request.payload))
    checked = await offload(size, submit.check, call.request, payload, call.platform.limits, call.trace)
    made = await submit.submit(call.platform, call.caller, call.operation_key, checked)
    if isinstance(made, str):
        return Answer(TaskAccepted(task=await read.get(call.platform, call.caller, made), created=False))
    return Answer(TaskAccepted(task=read.task_of(made), created=True), created=True)


async def _list_tasks(call: Call) -> Answer:
    state, key, since = (call.query.get(name) for name in ("state", "key", "since"))
    return Answer(await listing.list_tasks(call.platform, call.caller, state, *place(call, None), key=key, since=since))


async def _get_task(call: Call) -> Answer:
    task_id, wait_s = call.id, call.query.get("wait_s")
    if wait_s is None:
        return Answer(await read.get(call.platform, call.caller, task_id))
    return Answer(await read.wait(call.platform, call.caller, task_id, wait_s, call.authenticate))


async def _get_celery_history(call: Call) -> Answer:
    if (celery_id := call.query.get("id")) is None:
        raise InvalidValue("id", "is required")
    return Answer(await celery.get_history(call.platform, call.caller, celery_id))


async def _retry_task(call: Call) -> Answer:
    accepted = await recovery.retry(call.platform, call.caller, call.operation_key, call.id, call.trace)
    return Answer(accepted, created=accepted.created)


_WAIT: Final = Query.number(
    "wait_s",
    Limits().task_wait_s,
    "Answer when the task is over, or after this number of seconds. Absent: answer at once.",
)
_LIST: Final = (
    Query(
        name="key",
        description="The task with this operation key and its retries, oldest first. Without it, `state` is required.",
        schema={"type": "string", "pattern": "^[!-~]+$", "maxLength": 128},
        parse=lambda text: parse_key(text, "key"),
    ),
    Query.choice("state", TaskState, "The state of the tasks."),
    Query(
        name="since",
        description="Only tasks that have got their state at this time or later; with `key`, that were created then.",
        schema={"type": "string", "format": "date-time"},
        parse=lambda text: parse_time(text, "since"),
    ),
    *paging(listing.CURSOR, listing.parse_cursor),
)
_CELERY_ID: Final = Query(
    name="id",
    description="Celery's id of a task. It is required, and its first 128 characters count.",
    schema={"type": "string", "minLength": 1},
    parse=parse_celery_id,
)
_COUNTER: Final[str] = json.loads(worker_schema())["$defs"]["counter"]["pattern"]
_BY_NUMBER: Final = paging(_COUNTER, lambda text: parse_counter(text, "after"))

TASKS: Final = (
    Endpoint(
        method="POST",
        path="/v1/tasks",
        name="submitTask",
        summary="Submit a task.",
        permission=Permission.TASKS_SUBMIT,
        handler=_submit_task,
        request=SubmitTask,
        response=TaskAccepted,
        keyed=True,
        creates=True,
        traced=True,
        errors=frozenset({ErrorCode.NOT_FOUND, ErrorCode.TASK_REMOVED}),
    ),
    Endpoint(
        method="GET",
        path="/v1/tasks",
        name="listTasks",
        summary="List the application's tasks in one state on the credential's queue, the longest in it first.",
        permission=Permission.TASKS_READ,
        handler=_list_tasks,
        response=TaskPage,
        query=_LIST,
    ),
    Endpoint(
        method="GET",
        path="/v1/task-causes",
        name="listTaskCauses",
        summary="Count the application's tasks that need review or have failed, by handler and cause.",
        description="It lists 100 causes for each state, from its newest 10,000 tasks.",
        permission=Permission.TASKS_READ,
        handler=lambda call: listing.count_causes(call.platform, call.caller),
        response=TaskCauses,
    ),
    Endpoint(
        method="GET",
        path="/v1/celery-history",
        name="getCeleryHistory",
        summary="Read the application's tasks with one id of Celery, with their call and their last exception.",
        description="It returns up to 50 tasks, with 2,000 characters of a message and 16,000 of a traceback.",
        permission=Permission.TASKS_READ,
        handler=_get_celery_history,
        response=CeleryHistory,
        query=(_CELERY_ID,),
    ),
    Endpoint(
        method="GET",
        path="/v1/due-tasks",
        name="countDueTasks",
        summary="Count the tasks that wait for a worker of the credential's queue, by handler and versions.",
        description=(
            "It counts up to 10,000 tasks for each of 1,000 kinds. It only scans 10,000 of a kind's tasks with a"
            " concurrency key, due or not."
        ),
        permission=Permission.WORKERS_CONSUME,
        handler=lambda call: listing.count_due(call.platform, call.caller),
        response=DueTasks,
    ),
    Endpoint(
        method="POST",
        path="/v1/task-search",
        name="searchTasks",
        summary="List the last runs of the application's tasks, the newest first, with their calls and deliveries.",
        description="One request scans 2,000 tasks of each state.",
        permission=Permission.TASKS_READ,
        also=(Permission.EVENTS_READ,),
        handler=lambda call: search.search(call.platform, call.caller, call.request),
        request=SearchTasks,
        response=FoundTasks,
        errors=frozenset({ErrorCode.NOT_FOUND}),
    ),
    Endpoint(
        method="GET",
        path="/v1/task-figures",
        name="getTaskFigures",
        summary="Count the queue's tasks that have not ended by kind, and those of the last hour and day by period.",
        description=(
            "It counts up to 1,000 due, delayed and running tasks of each kind, and 500 open failures and 500"
            " reviews, from the newest 10,000 of each."
        ),
        permission=Permission.WORKERS_CONSUME,
        handler=lambda call: search.get_figures(call.platform, call.caller),
        response=TaskFigures,
    ),
    *BATCH,
    Endpoint(
        method="GET",
        path="/v1/tasks/{task_id}",
        name="getTask",
        summary="Read the current state of a task.",
        permission=Permission.TASKS_READ,
        handler=_get_task,
        response=Task,
        query=(_WAIT,),
    ),
    Endpoint(
        method="GET",
        path="/v1/tasks/{task_id}/attempts",
        name="listAttempts",
        summary="List a task's attempts with their reports, oldest first.",
        description=(
            "Each attempt has its first 64 late or premature reports, 4 of them with results. Orbit stores them all."
        ),
        permission=Permission.TASKS_READ,
        handler=lambda call: listing.list_attempts(call.platform, call.caller, call.id, *place(call, None)),
        response=AttemptPage,
        query=PAGING,
    ),
    Endpoint(
        method="GET",
        path="/v1/tasks/{task_id}/events",
        name="listEvents",
        summary="List a task's events by version, as consumers get them.",
        permission=Permission.TASKS_READ,
        handler=lambda call: listing.list_events(call.platform, call.caller, call.id, *place(call, 0)),
        response=EventPage,
        query=_BY_NUMBER,
    ),
    Endpoint(
        method="GET",
        path="/v1/tasks/{task_id}/audit",
        name="listAudit",
        summary="List the manual changes to a task with their evidence, oldest first.",
        permission=Permission.TASKS_MANAGE,
        handler=lambda call: listing.list_audit(call.platform, call.caller, call.id, *place(call, 0)),
        response=AuditPage,
        query=_BY_NUMBER,
    ),
    Endpoint(
        method="POST",
        path="/v1/tasks/{task_id}/cancel",
        name="cancelTask",
        summary="Cancel a task. If it is running, its worker is asked to stop. Safe to repeat.",
        permission=Permission.TASKS_CANCEL,
        handler=lambda call: cancel.cancel(
            call.platform, call.caller, call.id, only_unstarted=call.request.only_unstarted
        ),
        request=CancelTask,
        may_lack_body=True,
        response=Task,
        errors=_REFUSED,
    ),
    Endpoint(
        method="POST",
        path="/v1/tasks/{task_id}/resolve",
        name="resolveTask",
        summary="Record the outcome of a task that needs review.",
        permission=Permission.TASKS_MANAGE,
        handler=lambda call: recovery.resolve(call.platform, call.caller, call.operation_key, call.id, call.request),
        request=ResolveTask,
        response=Task,
        keyed=True,
        errors=_REFUSED,
    ),
    Endpoint(
        method="POST",
        path="/v1/tasks/{task_id}/retry",
        name="retryTask",
        summary="Run a task again, as a new task.",
        permission=Permission.TASKS_MANAGE,
        handler=_retry_task,
        request=RetryTask,
        response=TaskAccepted,
        keyed=True,
        creates=True,
        traced=True,
        errors=_REFUSED,
    ),
)
"""All operations on tasks."""
