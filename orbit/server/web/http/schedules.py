"""The operations on schedules. Those that lead to tasks or show a payload also need the permission for that."""

from __future__ import annotations

from typing import Any, Final

from orbit.protocol.errors import ErrorCode
from orbit.protocol.http.permissions import Permission
from orbit.protocol.http.schedules import (
    DeclareSchedule,
    Schedule,
    ScheduleAction,
    ScheduleDeleted,
    SchedulePage,
    ScheduleSummary,
)
from orbit.protocol.http.tasks import TaskAccepted
from orbit.protocol.json.values import parse_name
from orbit.server.services.schedules import manage
from orbit.server.web.http.endpoint import NAME_PATTERN, Answer, Call, Endpoint, Query
from orbit.server.web.http.paging import paging, place


async def _declare(call: Call) -> Answer:
    document: Any = call.document
    schedule, created = await manage.declare(
        call.platform, call.caller, call.id, call.request, document["task"]["payload"], only=call.query.get("only")
    )
    return Answer(schedule, created=created)


async def _run(call: Call) -> Answer:
    accepted = await manage.run(call.platform, call.caller, call.operation_key, call.id, call.trace)
    return Answer(accepted, created=accepted.created)


SCHEDULES: Final = (
    Endpoint(
        method="PUT",
        path="/v1/schedules/{name}",
        name="declareSchedule",
        summary="Create a schedule or replace its definition. The same definition changes nothing, and a pause stays.",
        permission=Permission.SCHEDULES_MANAGE,
        also=(Permission.TASKS_SUBMIT,),
        handler=_declare,
        request=DeclareSchedule,
        response=Schedule,
        creates=True,
        query=(Query.choice("only", manage.Only, "With create, change no schedule. With update, create none."),),
        errors=frozenset({ErrorCode.STATE_CONFLICT, ErrorCode.RESOURCE_EXHAUSTED}),
    ),
    Endpoint(
        method="GET",
        path="/v1/schedules",
        name="listSchedules",
        summary="List the application's schedules on the credential's queue, by name.",
        permission=Permission.SCHEDULES_MANAGE,
        handler=lambda call: manage.list_page(call.platform, call.caller, *place(call, "")),
        response=SchedulePage,
        query=paging(NAME_PATTERN, lambda text: parse_name(text, "after")),
    ),
    Endpoint(
        method="GET",
        path="/v1/schedules/{name}",
        name="getSchedule",
        summary="Read a schedule with its next five times.",
        permission=Permission.SCHEDULES_MANAGE,
        also=(Permission.TASKS_READ,),
        handler=lambda call: manage.get(call.platform, call.caller, call.id),
        response=Schedule,
    ),
    Endpoint(
        method="POST",
        path="/v1/schedules/{name}/pause",
        name="pauseSchedule",
        summary="Make no more tasks.",
        permission=Permission.SCHEDULES_MANAGE,
        handler=lambda call: manage.set_paused(call.platform, call.caller, call.id, paused=True),
        request=ScheduleAction,
        response=ScheduleSummary,
    ),
    Endpoint(
        method="POST",
        path="/v1/schedules/{name}/resume",
        name="resumeSchedule",
        summary="Go on from now, without catching up.",
        permission=Permission.SCHEDULES_MANAGE,
        also=(Permission.TASKS_SUBMIT,),
        handler=lambda call: manage.set_paused(call.platform, call.caller, call.id, paused=False),
        request=ScheduleAction,
        response=ScheduleSummary,
    ),
    Endpoint(
        method="POST",
        path="/v1/schedules/{name}/run",
        name="runSchedule",
        summary="Submit the task now, also during a pause or while the last task is open.",
        permission=Permission.SCHEDULES_MANAGE,
        also=(Permission.TASKS_SUBMIT, Permission.TASKS_READ),
        handler=_run,
        request=ScheduleAction,
        response=TaskAccepted,
        keyed=True,
        creates=True,
        traced=True,
        errors=frozenset({ErrorCode.TASK_REMOVED}),
    ),
    Endpoint(
        method="DELETE",
        path="/v1/schedules/{name}",
        name="deleteSchedule",
        summary="Delete a schedule. Its tasks stay. Safe to repeat.",
        permission=Permission.SCHEDULES_MANAGE,
        handler=lambda call: manage.delete(call.platform, call.caller, call.id),
        response=ScheduleDeleted,
    ),
)
"""All operations on schedules."""
