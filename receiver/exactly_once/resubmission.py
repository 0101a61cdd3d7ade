"""Turn a stored *hand-back* into a task again; see `receiver.core.records.hand_backs`.

The new task is submitted by the hand-back's result function. The inbox accepts each event only once, so either this
commits, or the function that a receiver of an earlier release has called for it.

If a restore has lost that transaction, the replay calls the function itself, as for any task with `exactly_once`.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

from msgspec import Raw

from orbit.protocol.http.tasks import LABELS_MAX
from receiver.app.repetition import repeat_attempt
from receiver.core.context.origin import REPLAYED_TASK
from receiver.core.handler.transaction import call_of
from receiver.core.inbox.store import STORE_TIMEOUT_S
from receiver.core.records.hand_backs import handed_back_payload, handed_back_versions
from receiver.core.records.outbox import successors
from receiver.core.records.outbox.transitions import POINT_TO_TASK_TEXT
from receiver.exactly_once.origins import as_own_task, origin_label, with_origin_label
from receiver.exactly_once.records.hand_backs import COPY_RECEIPTS
from receiver.outbox.keys import generate_key
from receiver.outbox.records.revocations import MARK_COMMITTED, committed_parameters, make_target
from receiver.outbox.request import build_row, with_payload_comparison
from receiver.outbox.statement import build_companion_statement, build_insert

if TYPE_CHECKING:
    from collections.abc import Mapping

    from orbit.protocol.events.event import Event
    from orbit.sdk.runner.handlers import RegisteredHandler
    from receiver.core.handler.transaction import Transaction
    from receiver.outbox.request import Options


async def repeat_in_replay(handler: RegisteredHandler | None, tx: Transaction, event: Event) -> bool:
    """If this hand-back was acknowledged before a restore, write its rows again, and return True. Safe to cancel."""
    if handler is None or REPLAYED_TASK.get() is None:
        return False
    call = call_of(tx)
    call.dbapi.leave_batch()  # the function has its own connection, and would wait for the locks of other results
    labels, dsn = {**event.labels, **origin_label()}, call.dbapi.transaction.dsn
    return await repeat_attempt(
        handler, handed_back_payload(event), event, labels=labels, dsn=dsn, timeout_s=STORE_TIMEOUT_S
    )


async def resubmit(in_replay: RegisteredHandler | None, defaults: Options, tx: Transaction, event: Event) -> None:
    """Submit an App's task again, with the options of its definition. Safe to cancel."""

    async def execute(sql: str, parameters: Mapping[str, Any]) -> int:
        return await tx.execute(build_companion_statement((sql, parameters)))

    was_repeated = await repeat_in_replay(in_replay, tx, event)
    name, labels = event.handler or "", dict(event.labels)
    key = generate_key(name)
    # A newer worker may have committed the task, and died, before the earlier release has got its next attempt.
    if await execute(COPY_RECEIPTS, {"key": event.key, "new_key": key, "queue_id": event.queue_id}):
        await execute(MARK_COMMITTED, committed_parameters(make_target("key", key), event.queue_id, reach_s=0))
    if was_repeated:
        return
    # If the label is there already, a worker of the earlier release has handed back a task that was submitted again.
    if event.key and successors.RESUBMITTED_KEY_LABEL not in labels:
        if has_room := len(labels) < LABELS_MAX:
            labels[successors.RESUBMITTED_KEY_LABEL] = event.key
        # The hand-back is stored as a success, so tasks with `after` would start now. This makes them, and
        # `task.result`, wait until `receiver.flows.commit_hook` finds the label in the new task's result. Without room
        # for the label, they count the key as missing.
        reason = successors.RESUBMITTED if has_room else successors.UNFOLLOWED
        old_task = {"key": event.key, "task_id": event.task_id, "queue_id": event.queue_id, "handler": name}
        await execute(POINT_TO_TASK_TEXT, old_task | {"reason": reason, "is_final": False})
    # The payload stays as it is stored, also if it is encrypted, because the receipts have its digest.
    version, _, payload_version = (handed_back_versions(event) or "").partition(" ")
    options: Options = {
        **defaults,
        "labels": with_origin_label(labels),
        "version": version,
        "payload_version": payload_version,
    }
    options |= {"queue_id": event.queue_id, "delay_s": None, "not_before": None}
    with as_own_task():
        row = build_row(name, Raw(handed_back_payload(event)), key, options)
    await tx.execute(build_insert(with_payload_comparison(row, key)))
