"""Keep the operation keys of removed tasks, recognise them, and forget them on request.

The transaction that removes a task replaces its receipt with a kept key. A submission first inserts its receipt, which
waits for that transaction, and only then looks for a kept key. So it always finds one of the two.

The functions raise the errors of their transaction or of `LanePool.run`, and are safe to cancel.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, Final

from msgspec import UNSET

from orbit.protocol.errors import ApiError, ErrorCode, InvalidValue
from orbit.protocol.http.removal import ForgetKeys, KeysForgotten
from orbit.protocol.http.tasks import RemovedTask
from orbit.protocol.json.values import parse_time
from orbit.protocol.keys import is_random
from orbit.server.decide.kept_keys import KINDS, RUN, key_digest, payload_digests, run_digest
from orbit.server.offload import offload
from orbit.server.records import kept_keys as sql
from orbit.server.records.kept_keys import KeptKey
from orbit.server.records.keys import labels_of
from orbit.server.services import removed_occurrences
from orbit.server.services.access import check_queue

if TYPE_CHECKING:
    from collections.abc import Collection, Sequence

    from orbit.mysql.transaction import BoundStatement, Transaction
    from orbit.protocol.http.tasks import SubmitTask
    from orbit.server.decide.retention import Member
    from orbit.server.platform import Platform
    from orbit.server.services.caller import Caller
    from orbit.server.services.operations import Operation

PAGE: Final = 2000


class TaskRemoved(ApiError):
    """The operation key has had a task, which retention has removed."""

    def __init__(self, kept: KeptKey, *, same_payload: bool) -> None:
        self.task = RemovedTask(task_id=kept.task_id, succeeded=bool(kept.succeeded), same_payload=same_payload)
        if not same_payload:
            earlier = "had other content"
        else:
            earlier = "has succeeded" if kept.succeeded else "has failed, was cancelled or had its result discarded"
        super().__init__(
            ErrorCode.TASK_REMOVED,
            f"the operation key belongs to a task that {earlier}, and that retention has removed;"
            " a new task needs another key",
        )


async def keep(tx: Transaction, queue_id: str, tasks: Sequence[Member], done: Collection[str]) -> None:
    """Keep the keys of locked tasks that are about to be removed. `done` has the ids of those whose work was done."""
    task_ids = [task.task_id for task in tasks if not is_random(task.key or "")]
    if not task_ids or not (found := await tx.fetch(sql.RECEIPTS_WITH_TASKS, {"task_ids": task_ids, "kinds": KINDS})):
        return
    rows = await offload(sum(len(receipt[7]) for receipt in found), _rows_to_keep, queue_id, found, done)
    # A key can be kept already, if a node from before 0.14.0 has stored a second task for it.
    await tx.execute(sql.DELETE, {"digests": [row["key_digest"] for row in rows]})
    await tx.execute(sql.INSERT.of(rows))


def _rows_to_keep(queue_id: str, receipts: Sequence[tuple[Any, ...]], done: Collection[str]) -> list[dict[str, Any]]:
    rows = []
    for namespace_id, application_id, kind, key, content, task_id, handler, payload, labels, created_at in receipts:
        if kind == RUN:
            digest = run_digest(key, content)
        else:
            digest = payload_digests(key, queue_id, handler, payload.encode(), labels_of({"labels": labels}))[0]
        kept = KeptKey(key_digest(namespace_id, application_id, kind, key), digest, task_id, task_id in done)
        rows.append({**kept._asdict(), "queue_id": queue_id, "submitted_at": created_at})
    return rows


def lookups(operations: Sequence[Operation]) -> list[BoundStatement]:
    """Return the query for the kept keys of these operations, or none if all keys are random."""
    digests = [key_digest(**operation.identity) for operation in operations if not is_random(operation.key)]
    return [(sql.FIND, {"digests": digests})] if digests else []


async def recognise(
    rows: Sequence[tuple[Any, ...]], asked: Sequence[tuple[Operation, SubmitTask]]
) -> dict[str, TaskRemoved]:
    """Return the answers to those submissions that `lookups` has found in `rows`, by their keys."""
    kept_by_digest = {kept.key_digest: kept for kept in map(KeptKey._make, rows)}
    answers = {}
    for operation, task in asked if rows else ():
        if (kept := kept_by_digest.get(key_digest(**operation.identity))) is not None:
            work = operation.key, task.queue_id, task.handler, bytes(task.payload), task.labels or {}
            digests = await offload(len(task.payload), payload_digests, *work)
            answers[operation.key] = TaskRemoved(kept, same_payload=kept.payload_digest in digests)
    return answers


async def check_submission(tx: Transaction, operation: Operation, task: SubmitTask) -> None:
    """Raise TaskRemoved if the key of one submission is kept. The transaction must have written the receipt."""
    for query in lookups([operation]):
        for answer in (await recognise(await tx.fetch(*query), [(operation, task)])).values():
            raise answer


async def check_run(tx: Transaction, operation: Operation) -> None:
    """Raise TaskRemoved if a schedule was run with this key. The transaction must have written the receipt."""
    for query in lookups([operation]):
        for kept in map(KeptKey._make, await tx.fetch(*query)):
            is_same = kept.payload_digest == run_digest(operation.key, operation.content_sha256)
            raise TaskRemoved(kept, same_payload=is_same)


async def forget(platform: Platform, caller: Caller, queue_id: str, request: ForgetKeys) -> KeysForgotten:
    """Forget one key, or a page of old ones. Also raises ApiError and InvalidValue. Safe to repeat."""
    await check_queue(platform, caller, queue_id)
    if (request.key is UNSET) == (request.submitted_before is UNSET):
        raise InvalidValue("submitted_before", "give either this or key")

    async def work(tx: Transaction) -> KeysForgotten:
        digests, after = await _find_to_forget(tx, caller, queue_id, request)
        if digests and not request.dry_run:
            await tx.execute(sql.DELETE, {"digests": digests})
        was_in_span = request.key is not UNSET and await removed_occurrences.exempt(
            tx, caller, queue_id, request.key, dry_run=request.dry_run
        )
        return KeysForgotten(forgotten=len(digests) or int(was_in_span), next=after or UNSET)

    return await platform.write(work)


async def _find_to_forget(
    tx: Transaction, caller: Caller, queue_id: str, request: ForgetKeys
) -> tuple[list[str], str | None]:
    if request.key is not UNSET:
        digests = [key_digest(caller.namespace_id, caller.application_id, kind, request.key) for kind in KINDS]
        return [digest for (digest,) in await tx.fetch(sql.OF_QUEUE, {"digests": digests, "queue_id": queue_id})], None
    before = parse_time(request.submitted_before, "submitted_before").replace(tzinfo=None)
    page = await tx.fetch(
        sql.PAGE, {"queue_id": queue_id, "before": before, "after": request.after or "", "page": PAGE}
    )
    return [digest for digest, is_old in page if is_old], page[-1][0] if len(page) == PAGE else None
