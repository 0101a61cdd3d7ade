"""Send announcements, and run the internal tasks of our Celery result backend.

An *announcement* is an internal task that runs Celery's hooks, signals and next steps for an outcome which Celery's
tracer (its function that calls a task) has not seen, as after a crash or an operator's decision. Its message is that of
the original task, with the outcome in the field `end`. The receiver sends it when it stores such a result, and a worker
runs it with `announcement.AnnouncementRun`.

Two other internal tasks also use the field `end`, and any worker can run them. `end["state"]` tells them apart:

- JOINED is a *chord's task*. It waits in the outbox until the chord's members, the tasks of its header, have succeeded,
  and then sends the chord's callback (see `results.chords`).
- CARRIED is for a task that has produced more states and next steps than fit into its result. It carries a part of
  them, and only returns that part as its own result (see `results.packing`).

`send_announcement` runs in the receiver. `run_with_backend` and `run_for_any_worker` run in a worker.

An `OutcomeCollector` gathers the states and next steps that such a task produces, so that they commit with its result.
It is `secondhand` here, which means that they do not come from the run of the task that they are about. A *key* is
always a task's idempotency key.
"""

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
from receiver.flows.outcome import build_result
from receiver.outbox.request import decode_request
from receiver.records.joins.chords import SELECT_STATE_AND_KEY
from receiver.records.joins.states import JoinState, chord_join_id
from receiver.records.outbox.progress import REQUEST_OF_KEY
from receiver.records.revocations.rows import REVOKED

if TYPE_CHECKING:
    from orbit.protocol.events.event import Event
    from orbit.sdk.runner.handlers import TaskContext
    from receiver.celery.messages.conversion import Message
    from receiver.handler.transaction import Transaction

CHORD_INCOMPLETE: Final = "CHORD_INCOMPLETE"
"""The error code of a chord's task that runs although the database does not have all members as ended."""


async def send_announcement(tx: Transaction, event: Event, task: Any, *, has_backend: bool) -> None:
    """Send the announcement of a result, in the transaction that stores it.

    `has_backend` says whether the task uses our result backend. The announcement is then marked so that only a worker
    with that backend takes it. Nothing is sent if the original message is gone and cannot be replaced.
    """
    outcome: dict[str, object] = {"state": event.state, "code": event.error_code}
    if event.state == "SUCCEEDED":
        outcome |= values.from_json_text(event.result or "null")  # adds the task's value, with its content type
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
    """Return the Celery message of an event's task from the outbox, or None if that no longer has it."""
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
        # The message has neither a part nor a callback. A message that is too large for Orbit is kept in the table
        # `receiver_bodies`, and Orbit only has a summary of it. This is such a summary, and those rows are gone.
        raise WorkerFailure(large.MESSAGE_MISSING, details={"table": "receiver_bodies"})
    collector = OutcomeCollector(context.task_id, celery_id="", secondhand=True)
    key = context.key or context.task_id
    # If a chord fails or is cancelled, its task is not released. The receiver sends a copy of it under another key
    # instead, for which `finish_chord` fails or revokes the callback. Only the original, whose own key is the one in
    # the message, sends the callback, so only it needs a complete chord.
    if key == end["key"] and not _is_callback_due(end["chord"], key):
        return None
    return run_and_attach_outcome(
        lambda: chords.finish_chord(celery, message, collector, key), collector, message["headers"], context
    )


def _is_callback_due(chord: str, key: str) -> bool:
    """Whether a chord's task must send the callback: False if that is done, or the chord was given up.

    Raises WorkerFailure if the chord's join, which is the row that counts its members, is incomplete. A chord's task is
    only sent once the join is complete. But a separate Orbit still has that task after a restore of the application's
    database, which may know only some members until a replay of the results has brought the others back.
    """
    rows = own_connection.fetch(SELECT_STATE_AND_KEY, {"join_id": chord_join_id(chord)})
    state, stored_key = rows[0] if rows else (JoinState.UNKNOWN, None)
    # If the join names another task, the chord was sent again with the same id, and has the new one's members.
    is_sent_again = stored_key not in {key, None}
    # RELEASED means that all members have succeeded. CLOSED means that nobody needs the members any more.
    if is_sent_again or state not in {JoinState.RELEASED, JoinState.CLOSED}:
        raise WorkerFailure(CHORD_INCOMPLETE, retryable=not is_sent_again, details={"chord": chord})
    return bool(state == JoinState.RELEASED)
