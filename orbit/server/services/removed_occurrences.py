"""Refuse the backfill of an occurrence whose task retention may have removed.

A kept key for each of a schedule's own tasks would grow without bound. So a schedule's name has one row in `kept_keys`,
with the *span* of the planned times of its removed tasks. Nothing says whether an occurrence in the span has run or was
skipped, so an operator decides. To forget one such key, a second kind of row exempts it from the span.

The functions raise the errors of their transaction, and are safe to cancel.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, Final

from orbit.protocol.errors import ApiError, ErrorCode
from orbit.server.decide.kept_keys import SUBMIT, Span, exemption_digest, span_digest
from orbit.server.decide.schedule import name_in, time_in
from orbit.server.records import kept_keys as sql

if TYPE_CHECKING:
    from collections.abc import Sequence

    from orbit.mysql.transaction import Transaction
    from orbit.server.decide.retention import Member
    from orbit.server.services.caller import Caller

_REFUSAL: Final = (
    "retention has removed this schedule's tasks of that time, so the occurrence may have run; if your own tables show"
    " that it has not, run `receiver prune --keys --key KEY`, and submit it again"
)


async def note(tx: Transaction, queue_id: str, tasks: Sequence[Member]) -> None:
    """Widen the spans by those of these tasks that a schedule has made. Their receipts must not be removed yet.

    The transaction must hold the queue's row of `queue_removals`, so that no other one changes the spans meanwhile.
    """
    task_ids = [task.task_id for task in tasks if task.retry_of is None and name_in(task.key or "") is not None]
    if not task_ids or not (own := await tx.fetch(sql.WITHOUT_RECEIPTS, {"kind": SUBMIT, "task_ids": task_ids})):
        return
    spans: dict[str, Span] = {}
    for namespace_id, application_id, key, task_id in own:
        digest, span = span_digest(namespace_id, application_id, queue_id, key), Span.of(time_in(key), task_id)
        spans[digest] = span.joined(spans.get(digest, span))
    for digest, stored in (await _read(tx, list(spans))).items():
        spans[digest] = stored.joined(spans[digest])
    await tx.execute(sql.DELETE, {"digests": list(spans)})
    await tx.execute(sql.INSERT_SPANS.of([_row(digest, queue_id, span) for digest, span in spans.items()]))


async def check_backfill(tx: Transaction, caller: Caller, queue_id: str, key: str) -> None:
    """Raise ApiError if a span has this key. Look for its task first, which goes in the commit that widens the span."""
    if await _span_with(tx, caller, queue_id, key) is not None:
        raise ApiError(ErrorCode.TASK_REMOVED, _REFUSAL)


async def exempt(tx: Transaction, caller: Caller, queue_id: str, key: str, *, dry_run: bool) -> bool:
    """Let a backfill with this key pass, and return whether a span had it. The backfill then keeps its own key."""
    span = await _span_with(tx, caller, queue_id, key)
    if span is not None and not dry_run:
        digest = exemption_digest(caller.namespace_id, caller.application_id, queue_id, key)
        await tx.execute(sql.INSERT_SPANS.of([_row(digest, queue_id, span)]))
    return span is not None


async def _span_with(tx: Transaction, caller: Caller, queue_id: str, key: str) -> Span | None:
    if name_in(key) is None:
        return None
    identity = caller.namespace_id, caller.application_id, queue_id, key
    digest, exemption = span_digest(*identity), exemption_digest(*identity)
    found = await _read(tx, [digest, exemption])
    return span if (span := found.get(digest)) and span.has(time_in(key)) and exemption not in found else None


async def _read(tx: Transaction, digests: Sequence[str]) -> dict[str, Span]:
    return {digest: Span(*span) for digest, *span in await tx.fetch(sql.SPANS, {"digests": digests})}


def _row(digest: str, queue_id: str, span: Span) -> dict[str, Any]:
    """The end is in `submitted_at`, so that forgetting by age spares a span that has a younger occurrence."""
    kept = sql.KeptKey(digest, payload_digest="", task_id=span.last_task_id, succeeded=False)
    return {**kept._asdict(), "queue_id": queue_id, "submitted_at": span.last, "first_submitted_at": span.first}
