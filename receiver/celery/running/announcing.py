"""Send announcements, and run the internal tasks of our Celery result backend."""

from __future__ import annotations

from collections.abc import Mapping
from datetime import datetime
from typing import TYPE_CHECKING, Any, Final

from kombu.utils import json

from orbit.sdk.runner.handlers import WorkerFailure
from receiver.celery.messages import large, values
from receiver.celery.messages.conversion import (
    PAYLOAD_VERSION,
    build_announcement,
    require_our_backend,
    routed_queue_of,
)
from receiver.celery.results import chords, packing
from receiver.celery.results.reporting import run_and_attach_outcome
from receiver.celery.running.announcement import AnnouncementRun
from receiver.celery.sending import own_connection, writing
from receiver.celery.sending.collecting import OutcomeCollector
from receiver.core.records.join_states import JoinState, chord_join_id
from receiver.flows.outcome import build_result
from receiver.flows.records.joins.chords import SELECT_STATE_AND_KEY
from receiver.outbox.records.progress import REQUEST_OF_KEY
from receiver.outbox.records.revocations import REVOKED
from receiver.outbox.request import decode_request

if TYPE_CHECKING:
    from orbit.protocol.events.event import Event
    from orbit.sdk.runner.handlers import TaskContext
    from receiver.celery.messages.conversion import Message
    from receiver.core.handler.transaction import Transaction

CHORD_INCOMPLETE: Final = "CHORD_INCOMPLETE"


async def send_announcement(tx: Transaction, event: Event, task: Any, *, has_backend: bool) -> None:
    """Send the announcement of a result, in the transaction that stores it.

    Nothing is sent if the original message is gone and cannot be replaced.
    """
    outcome: dict[str, object] = {"state": event.state, "code": event.error_code}
    if event.state == "SUCCEEDED":
        outcome |= values.from_json_text(event.result or "null")
    elif event.error_code == REVOKED and event.result:
        outcome |= json.loads(event.result)  # the signal that has terminated the task
    message = await _read_original_message(tx, event)
    if has_backend:
        outcome |= {"key": event.key, "at": event.occurred_at.isoformat()}
        if message is None and "id" in event.labels:
            # A restore of the database has removed the message from the outbox. The rest of the task's chain is lost
            # with it, but a message without arguments is enough to store the task's state in the result backend.
            message_fields = {
                "headers": {"task": task.name, "id": event.labels["id"]},
                "queue": routed_queue_of(task.app, task.name),
            }
            message = large.placeholder_message(message_fields)
    if message is not None:
        announcement = build_announcement(message, **outcome)
        for statement in writing.build_statements(
            require_our_backend(announcement, message["queue"]) if has_backend else announcement
        ):
            await tx.execute(statement)


async def _read_original_message(tx: Transaction, event: Event) -> Message | None:
    for (request,) in await tx.fetch(REQUEST_OF_KEY, {"key": event.key}):
        submission = decode_request(request, event.queue_id)
        if submission.payload_version == PAYLOAD_VERSION:
            message: Message = json.loads(bytes(submission.payload))
            return message
    return None


def run_with_backend(task: Any, message: Message, context: TaskContext) -> object:
    """Run an announcement with our result backend, and return the result for Orbit. Raises WorkerFailure."""
    outcome = message["end"]
    ended_at = datetime.fromisoformat(outcome["at"]) if "at" in outcome else None
    collector = OutcomeCollector(context.task_id, message["headers"]["id"], secondhand=True, at=ended_at)

    def announce() -> None:
        # The next steps get their idempotency keys from that of the original task. So each is sent once, whether an
        # operator's decision or a retry leads to it.
        key = outcome.get("key") or context.key or context.task_id
        AnnouncementRun(task, message).announce_with_backend(outcome, key, collector)

    return run_and_attach_outcome(announce, collector, message["headers"], context)


def run_for_any_worker(celery: Any, message: Message, context: TaskContext) -> object:
    """Run the task of a chord, or one that carries a part of an outcome. Raises WorkerFailure."""
    end: Mapping[str, Any] = message["end"]
    if end["state"] == packing.CARRIED and "part" in end:
        return build_result(packing.unpack_carried_part(end), context.task_id)
    if end["state"] != chords.JOINED or "callback" not in end:
        # The message only stands in for a large one whose rows are gone.
        raise WorkerFailure(large.MESSAGE_MISSING, details={"table": "receiver_bodies"})
    collector = OutcomeCollector(context.task_id, celery_id="", secondhand=True)
    key = context.key or context.task_id
    if key == end["key"] and not _is_callback_due(end["chord"], key):
        return None
    return run_and_attach_outcome(
        lambda: chords.finish_chord(celery, message, collector, key), collector, message["headers"], context
    )


def _is_callback_due(chord: str, key: str) -> bool:
    """Whether a chord's task must send the callback: False if that is done, or the chord was given up.

    Raises WorkerFailure if the chord's join is incomplete. A chord's task is only sent once the join is complete. But a
    separate Orbit still has that task after a restore of the application's database, which may know only some members
    until a replay of the results has brought the others back.
    """
    rows = own_connection.fetch(SELECT_STATE_AND_KEY, {"join_id": chord_join_id(chord)})
    state, stored_key = rows[0] if rows else (JoinState.UNKNOWN, None)
    # If the join names another task, the chord was sent again with the same id, and has the new one's members.
    is_sent_again = stored_key not in {key, None}
    if is_sent_again or state not in {JoinState.RELEASED, JoinState.CLOSED}:
        raise WorkerFailure(CHORD_INCOMPLETE, retryable=not is_sent_again, details={"chord": chord})
    return bool(state == JoinState.RELEASED)
