"""Accept a task, once for each operation key."""

from __future__ import annotations

import asyncio
from dataclasses import dataclass
from itertools import islice
from typing import TYPE_CHECKING, Final, TypeAlias

from orbit.mysql.errors import CommitUnconfirmed, DuplicateKey, NotCommitted
from orbit.protocol.errors import ApiError
from orbit.protocol.http import submission
from orbit.protocol.http.tasks import SubmitTask
from orbit.protocol.json.values import new_ids
from orbit.server.decide import schedule
from orbit.server.decide.kept_keys import SUBMIT
from orbit.server.records.ledger import Ledger, NewTask, TaskRow
from orbit.server.services import kept_keys
from orbit.server.services.access import check_queue
from orbit.server.services.caller import Caller
from orbit.server.services.kept_keys import TaskRemoved
from orbit.server.services.operations import Operation, Seen, find, receipts, repeated, same_content, settle, withdraw
from orbit.server.services.tasks import backfill
from orbit.server.services.workers import claim_step, new_tasks

if TYPE_CHECKING:
    from collections.abc import Sequence

    from orbit.mysql.transaction import Transaction
    from orbit.protocol.json.strict import Value
    from orbit.protocol.limits import Limits
    from orbit.protocol.trace import TraceContext
    from orbit.server.platform import Platform
    from orbit.server.services.workers.new_tasks import Submitter

_Verdict: TypeAlias = "TaskRow | Seen | TaskRemoved"

HALF: Final = 64
"""From twice as many tasks on, one request is committed in two halves. The database writes one of them while this
process prepares the other."""

_ROW_BYTES: Final = 1_500
"""The approximate size of a task's rows in SQL, without its payload."""


@dataclass(frozen=True, slots=True)
class Submission:
    """A task to submit that has been checked. `content_sha256` identifies its content, without the trace context."""

    request: SubmitTask
    content_sha256: str
    trace: TraceContext | None = None


def check(request: SubmitTask, payload: Value, limits: Limits, trace: TraceContext | None = None) -> Submission:
    """Check what a task may contain. `payload` is the parsed form of `request.payload`. Raises InvalidValue."""
    submission.check(request, payload, limits)
    return Submission(request, submission.digest(request, payload), trace)


async def submit(
    platform: Platform, caller: Caller, operation_key: str, asked: Submission, submitter: Submitter | None = None
) -> TaskRow | str:
    """Create a task and return its row. If this key created one before, return the id of that task instead.

    The caller's permission was already checked. Raises ApiError (NOT_FOUND, PERMISSION_DENIED, IDEMPOTENCY_CONFLICT,
    TASK_REMOVED) or InvalidValue, and what `operations.settle` raises. After a cancellation, the next call with the
    same key finds out the outcome. If a worker is the `submitter`, a task that this creates may also be started for it.
    """
    await check_queue(platform, caller, asked.request.queue_id)
    new = _PendingTask.of(caller, operation_key, asked, *new_ids(2), submitter=submitter)
    if (refusal := submission.refusal_if_new(asked.request)) is not None:
        stored = await platform.read(lambda tx: repeated(tx, new.operation))
        if stored is None:
            raise refusal
        return stored
    if (schedule_name := schedule.name_in(operation_key)) is not None:
        return await backfill.accept(platform, new.operation, new.task, schedule_name)
    written: TaskRow | None = None

    async def accept() -> None:
        nonlocal written
        (made,) = await _commit(platform, [new], platform.limits.transaction_s)
        if isinstance(made, Seen | TaskRemoved):
            raise made
        written = made

    outcome = await settle(platform, new.operation, accept)
    if not outcome.created:
        return outcome.resource_id
    assert written is not None
    return written


async def submit_many(
    platform: Platform, caller: Caller, asked: Sequence[tuple[str, Submission]]
) -> list[TaskRow | str | Exception]:
    """Submit each task with its operation key, as `submit` would, but in one transaction, or in two for many tasks.

    Return the result of `submit` for each task, or the exception that it would raise. Cancels as `submit` does.
    """
    first: dict[str, int] = {}
    for number, (operation_key, checked) in enumerate(asked):
        # The others are submitted alone, after these: they are refused, backfills, or the same as an earlier one.
        is_valid = checked.request.queue_id == caller.queue_id and submission.refusal_if_new(checked.request) is None
        if is_valid and schedule.name_in(operation_key) is None:
            first.setdefault(operation_key, number)
    together = list(first.values())
    # Tasks of the same time are started in the order of their ids.
    ids, event_ids = sorted(new_ids(len(together))), new_ids(len(together))
    new = [
        _PendingTask.of(caller, *asked[number], *both) for number, *both in zip(together, ids, event_ids, strict=True)
    ]
    results: dict[int, TaskRow | str | Exception] = {
        number: _result(entry, verdict)
        for number, entry, verdict in zip(together, new, await _create(platform, new) if new else (), strict=True)
        if verdict is not None
    }

    async def submit_one(number: int) -> None:
        try:
            results[number] = await submit(platform, caller, *asked[number])
        except Exception as error:  # noqa: BLE001 - it belongs to this task
            results[number] = error

    await asyncio.gather(*(submit_one(number) for number in range(len(asked)) if number not in results))
    return [results[number] for number in range(len(asked))]


@dataclass(frozen=True, slots=True)
class _PendingTask:
    """A task to create, and its receipt."""

    operation: Operation
    task: NewTask
    submitter: Submitter | None = None

    @classmethod
    def of(
        cls,
        caller: Caller,
        operation_key: str,
        asked: Submission,
        task_id: str,
        event_id: str,
        *,
        submitter: Submitter | None = None,
    ) -> _PendingTask:
        task = NewTask(
            task_id=task_id,
            event_id=event_id,
            namespace_id=caller.namespace_id,
            application_id=caller.application_id,
            request=asked.request,
            trace=asked.trace,
            key=operation_key,
        )
        operation = Operation(
            caller=caller,
            kind=SUBMIT,
            key=operation_key,
            content_sha256=asked.content_sha256,
            resource_id=task.task_id,
        )
        return cls(operation, task, submitter)


def _result(new: _PendingTask, verdict: TaskRow | Exception) -> TaskRow | str | Exception:
    if not isinstance(verdict, Seen):
        return verdict
    assert verdict.receipt is not None
    try:
        return same_content(new.operation, verdict.receipt)
    except ApiError as error:
        return error


@dataclass(frozen=True, slots=True)
class _Command:
    """Tasks that are created together, or not at all."""

    platform: Platform
    new: Sequence[_PendingTask]
    dated: asyncio.Event | None


async def _create(platform: Platform, new: Sequence[_PendingTask]) -> Sequence[TaskRow | Exception | None]:
    """Create several tasks. None stands for a task that was not created, perhaps because of another one."""
    clock = asyncio.get_running_loop().time
    until = clock() + platform.limits.transaction_s
    middle = len(new) // 2
    parts = [new] if middle < HALF else [new[:middle], new[middle:]]
    made: list[asyncio.Task[Sequence[_Verdict] | Exception]] = []

    async def commit(part: Sequence[_PendingTask], dated: asyncio.Event) -> Sequence[_Verdict] | Exception:
        try:
            return await _commit(platform, part, until - clock(), dated)
        except Exception as error:  # noqa: BLE001 - it belongs to these tasks
            return error
        finally:
            dated.set()

    async with asyncio.TaskGroup() as group:
        for part in parts:
            # The second part reads the time after the first one, so the tasks are in the order of the request.
            dated = asyncio.Event()
            made.append(group.create_task(commit(part, dated)))
            await dated.wait()
    # If the database does not answer, the client would not wait for a second try.
    in_time = until - clock() > platform.limits.transaction_s / 2
    return [
        verdict
        for part, task in zip(parts, made, strict=True)
        for verdict in _verdicts(part, task.result(), in_time=in_time)
    ]


def _verdicts(
    part: Sequence[_PendingTask], made: Sequence[_Verdict] | Exception, *, in_time: bool
) -> Sequence[TaskRow | Exception | None]:
    if not isinstance(made, Exception):
        return made
    again = not isinstance(made, CommitUnconfirmed) and (in_time or not isinstance(made, NotCommitted))
    return [None if again else made] * len(part)


async def _commit(
    platform: Platform, new: Sequence[_PendingTask], budget_s: float, dated: asyncio.Event | None = None
) -> Sequence[_Verdict]:
    """Create these tasks, in one transaction with those of other callers. Raises Seen if there is only one task.

    If there are several, this only tries once, because each of them can then be submitted alone. `dated` is set when
    the transaction has read the time.
    """
    task = new[0].task
    scope = task.request.queue_id, task.application_id
    command = _Command(platform, new, dated)

    async def once(left_s: float, _: Exception | None) -> Sequence[_Verdict]:
        (written,) = await platform.pool.run(lambda tx: _accept(tx, scope, [command]), budget_s=left_s)
        return written

    return await platform.commits.run(
        _accept,
        scope,
        command,
        keys=[entry.operation.key for entry in new],
        size=sum(_ROW_BYTES + len(bytes(entry.task.request.payload)) for entry in new),
        budget_s=budget_s,
        alone=once if len(new) > 1 else None,
    )


async def _accept(tx: Transaction, scope: tuple[str, str], batch: Sequence[_Command]) -> list[Sequence[_Verdict]]:
    """Write several tasks of one application and queue in one transaction."""
    queue_id, platform = scope[0], batch[0].platform
    everything = [entry for command in batch for entry in command.new]
    for submitter in filter(None, (entry.submitter for entry in everything)):
        submitter.started = None  # an earlier try was rolled back
    seen = await find(tx, [entry.operation for entry in everything])
    new = [entry for entry, known in zip(everything, seen, strict=True) if known is None]
    created: list[TaskRow] = []
    removed: dict[str, TaskRemoved] = {}
    if new:
        waiter = new_tasks.waiter_for(platform, [(entry.task.request, entry.submitter) for entry in new])
        claim_query = claim_step.ClaimQuery(platform, [] if waiter is None else [waiter.who], 1)
        lookups = kept_keys.lookups([entry.operation for entry in new])
        try:
            ledger, (_, *answers) = await Ledger.open_with(
                tx,
                platform.wake,
                queue_id,
                before=[receipts([entry.operation for entry in new]), *lookups],
                then=claim_query.questions,
            )
        except DuplicateKey:
            if len(batch) > 1:  # it is not known whose key that is, so each runs again alone
                raise
            raise Seen from None
        for command in batch:
            if command.dated is not None:
                command.dated.set()
        if lookups:
            asked = [(entry.operation, entry.task.request) for entry in new]
            removed = await kept_keys.recognise(answers.pop(0).rows, asked)
        if removed:
            await withdraw(tx, [entry.operation for entry in new if entry.operation.key in removed])
            new = [entry for entry in new if entry.operation.key not in removed]
        # The caller gets a task as it was accepted, also if it is assigned at once.
        created = [await ledger.create(entry.task) for entry in new]
        claim_step.announce(platform, tx, queue_id, created)
        if waiter is None:
            ledger.wake_queue()
        else:
            claims = await claim_query.eligible(tx, answers)
            tasks = [(row, entry.submitter) for row, entry in zip(created, new, strict=True)]
            await new_tasks.hand_off(platform, tx, ledger, waiter, claims, tasks=tasks)
    rows = iter(created)
    found = iter(
        [known or removed.get(entry.operation.key) or next(rows) for entry, known in zip(everything, seen, strict=True)]
    )
    return [list(islice(found, len(command.new))) for command in batch]
