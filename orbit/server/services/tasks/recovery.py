"""The manual operations on a task: record its outcome, or run it again as a new task.

Both are done once for each operation key, in one transaction with the audit. A person's evidence is only stored in the
audit. It appears in no event or log.
"""

from __future__ import annotations

import hashlib
from dataclasses import dataclass, field
from datetime import timedelta
from typing import TYPE_CHECKING

from msgspec import UNSET, Raw
from msgspec.structs import replace

from orbit.protocol.http.tasks import (
    EXECUTION_MS_MIN,
    RecoverySafety,
    Resolution,
    ResolveTask,
    SubmitTask,
    Task,
    TaskAccepted,
    TaskState,
)
from orbit.protocol.json import strict
from orbit.protocol.json.values import format_time, new_id
from orbit.server.decide import recovery as decide
from orbit.server.decide.family import check_no_rival
from orbit.server.offload import offload
from orbit.server.records.keys import labels_of
from orbit.server.records.ledger import Ledger, NewTask, TaskRow
from orbit.server.services import audit
from orbit.server.services.operations import Operation, once
from orbit.server.services.tasks import read
from orbit.server.services.tasks.families import lock_with_family

if TYPE_CHECKING:
    from datetime import datetime

    from orbit.mysql.transaction import Transaction
    from orbit.protocol.json.strict import Value
    from orbit.protocol.limits import Limits
    from orbit.protocol.trace import TraceContext
    from orbit.server.platform import Platform
    from orbit.server.services.caller import Caller


@dataclass(frozen=True, slots=True)
class _CheckedResolution:
    """A checked resolution, with canonical texts and the digest of its content."""

    result: str | None = field(repr=False)
    evidence: str = field(repr=False)
    content_sha256: str


async def resolve(platform: Platform, caller: Caller, operation_key: str, task_id: str, request: ResolveTask) -> Task:
    """Record the outcome of a task that needs review. Return its current state.

    The task gets a new version and a result event, and `effect_uncertain` is removed. The caller's permission was
    already checked. Raises InvalidValue, ApiError (NOT_FOUND, PERMISSION_DENIED, STATE_CONFLICT, IDEMPOTENCY_CONFLICT)
    and the errors of `operations.once`. After a cancellation, the next call with the same key finds out the outcome.
    """
    size = len(bytes(request.evidence)) + (0 if request.result is UNSET else len(bytes(request.result)))
    checked = await offload(size, _examine, task_id, request, platform.limits)

    async def work(tx: Transaction) -> None:
        ledger = await Ledger.open(tx, platform.wake, caller.queue_id)
        row, family = await lock_with_family(tx, ledger, caller, task_id)
        change = decide.resolve(TaskState(row["state"]), request, checked.result)
        if request.outcome is Resolution.SUCCEEDED:
            check_no_rival(task_id, family)
        row = await ledger.write(row, change)
        details: dict[str, Value] = {"outcome": request.outcome.value, "version": str(row["version"])}
        if request.error_code is not UNSET:
            details["error_code"] = request.error_code
        await audit.note(tx, caller, "task.resolve", task_id, details, evidence=checked.evidence)

    await once(platform, _operation(caller, "tasks.resolve", operation_key, checked.content_sha256, task_id), work)
    return await read.get(platform, caller, task_id)


async def retry(
    platform: Platform, caller: Caller, operation_key: str, task_id: str, trace: TraceContext | None = None
) -> TaskAccepted:
    """Run a task again, as a new task whose `retry_of` is the old one. The old task does not change.

    The new task has all its attempts and its full time, and the trace context of this request. It keeps the old one's
    key and labels. The errors are those of `resolve`.
    """
    made = new_id()
    content_sha256 = _digest({"task_id": task_id})

    async def work(tx: Transaction) -> None:
        ledger = await Ledger.open(tx, platform.wake, caller.queue_id)
        row, family = await lock_with_family(tx, ledger, caller, task_id)
        decide.retry(TaskState(row["state"]))
        check_no_rival(task_id, family)
        await ledger.create(
            NewTask(
                task_id=made,
                namespace_id=caller.namespace_id,
                application_id=caller.application_id,
                request=_request_of(row, ledger.now),
                trace=trace,
                retry_of=task_id,
                key=row["operation_key"],
            )
        )
        await audit.note(tx, caller, "task.retry", task_id, {"new_task_id": made, "was": row["state"]})
        ledger.wake_queue()

    outcome = await once(platform, _operation(caller, "tasks.retry", operation_key, content_sha256, made), work)
    return TaskAccepted(task=await read.get(platform, caller, outcome.resource_id), created=outcome.created)


def _operation(caller: Caller, kind: str, key: str, content_sha256: str, resource_id: str) -> Operation:
    return Operation(caller=caller, kind=kind, key=key, content_sha256=content_sha256, resource_id=resource_id)


def _examine(task_id: str, request: ResolveTask, limits: Limits) -> _CheckedResolution:
    decide.check(request)
    proof = decide.evidence(request, limits)
    result = decide.result(request, limits)
    content: dict[str, Value] = {
        "task_id": task_id,
        "outcome": request.outcome.value,
        "evidence": Raw(proof.encode()),
    }
    if result is not None:
        content["result"] = Raw(result.encode())
    if request.error_code is not UNSET:
        content["error_code"] = request.error_code
    return _CheckedResolution(result, proof, _digest(content))


def _digest(content: Value) -> str:
    return hashlib.sha256(strict.canonical(content)).hexdigest()


def _request_of(row: TaskRow, now: datetime) -> SubmitTask:
    """Return the request of an old task for a new submission at `now`. Its timeout is at least the current minimum."""
    # A retry is not delayed, so the old task's delay must not count as time to start.
    first_available = row["deadline_at"] - timedelta(milliseconds=row["task_timeout_ms"])
    if row["latest_start_at"] is not None and row["latest_start_at"] <= first_available:
        first_available = row["created_at"]  # the delay left no time at all
    start = decide.latest_start(now, max(row["created_at"], first_available), row["latest_start_at"])
    policy = read.retry_policy_of(row)
    return SubmitTask(
        queue_id=row["queue_id"],
        handler=row["handler"],
        handler_version=row["handler_version"],
        payload_version=row["payload_version"],
        payload=Raw(row["payload"].encode()),
        recovery_safety=RecoverySafety(row["recovery_safety"]),
        task_timeout_ms=max(EXECUTION_MS_MIN, row["task_timeout_ms"]),
        latest_start_at=UNSET if start is None else format_time(start),
        retry=replace(policy, attempt_timeout_ms=max(EXECUTION_MS_MIN, policy.attempt_timeout_ms)),
        priority=row["priority"],
        concurrency_key=UNSET if row["concurrency_key"] is None else row["concurrency_key"],
        labels=labels_of(row) or UNSET,
        outbox_row=row["outbox_row"] or UNSET,
    )
