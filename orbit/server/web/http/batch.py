"""The operations on many tasks at once.

Each entry gets the same verdict as a separate request would. New tasks are committed in one or two transactions, and a
few tasks also together with those of other requests. If that fails, each is submitted alone.
"""

from __future__ import annotations

import asyncio
from typing import TYPE_CHECKING, Any, Final, cast

from msgspec import UNSET

from orbit.mysql.errors import DatabaseError
from orbit.protocol.errors import ApiError, InvalidValue
from orbit.protocol.http.batch import (
    ReadTasks,
    ReadVerdict,
    ReadVerdicts,
    SubmitEntries,
    SubmitEntry,
    SubmitTasks,
    SubmitVerdict,
    SubmitVerdicts,
    TaskSubmitted,
)
from orbit.protocol.http.convert import convert
from orbit.protocol.http.permissions import Permission
from orbit.protocol.http.tasks import SubmitTask
from orbit.protocol.trace import TraceContext
from orbit.server.offload import offload
from orbit.server.services.operations import Conflict
from orbit.server.services.tasks import read, submit
from orbit.server.services.tasks.earlier import compare
from orbit.server.web.errors import Refusals
from orbit.server.web.http.endpoint import Answer, Call, Endpoint

if TYPE_CHECKING:
    from collections.abc import Sequence

    from msgspec import Raw

    from orbit.protocol.limits import Limits
    from orbit.server.records.ledger import TaskRow

_Checked = tuple[str, submit.Submission]


async def _submit_tasks(call: Call) -> Answer:
    entries: list[Raw] = call.request.tasks
    documents = cast("dict[str, list[Any]]", call.document)["tasks"]
    size = sum(len(bytes(entry)) for entry in entries)
    checked = await offload(size, _check, entries, documents, call.platform.limits)
    valid = [entry for entry in checked if not isinstance(entry, InvalidValue)]
    made = iter(await submit.submit_many(call.platform, call.caller, valid))
    results = [entry if isinstance(entry, InvalidValue) else next(made) for entry in checked]
    refusals = Refusals(call.request_id)

    async def repeated(task_id: str) -> SubmitVerdict:
        try:
            task = await read.get_outline(call.platform, call.caller, task_id)
        except Exception as error:  # noqa: BLE001 - the others have their verdicts
            return SubmitVerdict(error=refusals.body(error))
        return SubmitVerdict(accepted=TaskSubmitted(task=task, created=False))

    again = {result for result in results if isinstance(result, str)}
    known = dict(zip(again, await asyncio.gather(*map(repeated, again)), strict=True))

    def verdict(result: TaskRow | str | Exception) -> SubmitVerdict:
        if isinstance(result, str):
            return known[result]
        if isinstance(result, Conflict):
            # A verdict's position shows its key. The outbox records all refusals with the same text in one statement.
            unnamed = ApiError(result.code, "the operation key was already used with other content")
            return SubmitVerdict(error=refusals.body(unnamed))
        if isinstance(result, Exception):  # a CommitUnconfirmed becomes a verdict that says so
            return SubmitVerdict(error=refusals.body(result))
        return SubmitVerdict(accepted=TaskSubmitted(task=read.outline_of(result), created=True))

    verdicts = list(map(verdict, results))
    conflicts = {
        number: (result.resource_id, entry[1].request)
        for number, (entry, result) in enumerate(zip(checked, results, strict=True))
        if isinstance(result, Conflict) and not isinstance(entry, InvalidValue)
    }
    try:
        earlier = await compare(call.platform, call.caller, list(conflicts.values()))
        for number, task in zip(conflicts, earlier, strict=True):
            verdicts[number] = SubmitVerdict(error=verdicts[number].error, earlier=task or UNSET)
    except DatabaseError as error:  # a conflict without its comparison would pass for one with another handler
        for number in conflicts:
            verdicts[number] = SubmitVerdict(error=refusals.body(error))
    return Answer(SubmitVerdicts(verdicts=verdicts))


def _check(entries: Sequence[Raw], documents: Sequence[Any], limits: Limits) -> list[_Checked | InvalidValue]:
    checked: list[_Checked | InvalidValue] = []
    for entry, document in zip(entries, documents, strict=True):
        try:
            keyed = convert(entry, SubmitEntry)
            task = convert(keyed.task, SubmitTask)
            trace = None
            if keyed.traceparent is not UNSET:
                trace = TraceContext.read(keyed.traceparent, keyed.tracestate or "")
            checked.append((keyed.operation_key, submit.check(task, document["task"]["payload"], limits, trace)))
        except InvalidValue as error:
            checked.append(error)
    return checked


async def _read_tasks(call: Call) -> Answer:
    answers = await read.get_many(call.platform, call.caller, call.request.task_ids)
    refusals = Refusals(call.request_id)
    verdicts = [
        ReadVerdict(error=refusals.body(answer)) if isinstance(answer, Exception) else ReadVerdict(task=answer)
        for answer in answers
    ]
    return Answer(ReadVerdicts(verdicts=verdicts))


BATCH: Final = (
    Endpoint(
        method="POST",
        path="/v1/tasks/batch/submit",
        name="submitTasks",
        summary="Submit up to 500 tasks, each with its own operation key, and get a verdict for each.",
        permission=Permission.TASKS_SUBMIT,
        handler=_submit_tasks,
        request=SubmitTasks,
        entries=SubmitEntries,
        response=SubmitVerdicts,
        batch=True,
    ),
    Endpoint(
        method="POST",
        path="/v1/tasks/batch/read",
        name="readTasks",
        summary="Read the current state of up to 200 tasks. The answer can have fewer.",
        permission=Permission.TASKS_READ,
        handler=_read_tasks,
        request=ReadTasks,
        response=ReadVerdicts,
    ),
)
