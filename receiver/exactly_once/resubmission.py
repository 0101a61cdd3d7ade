"""Resubmit the quarantined result of a former `exactly_once` task as an ordinary task.

If a deploy removes the option after a worker has handed back the payload, no body is left to run, and the result ends
up in the quarantine.

The result is stored like any other, but with a result handler that submits the new task. The inbox accepts each event
only once. So if a process with the old code runs the body at the same time, only one of the two commits.
"""

from __future__ import annotations

from contextlib import suppress
from typing import TYPE_CHECKING, Any, Final

from msgspec import Raw

from orbit.protocol.encrypted import key_id_in
from orbit.protocol.errors import InvalidJSON, InvalidValue
from orbit.protocol.events.event import Event
from orbit.protocol.http.tasks import LABELS_MAX
from receiver.app import exactly_once
from receiver.app.encrypted import decrypt_payload, handler_for_key
from receiver.core.handler import hand_backs
from receiver.core.handler.guard import NotAllowed
from receiver.core.records.outbox import successors
from receiver.core.records.outbox.transitions import POINT_TO_TASK_TEXT
from receiver.core.records.quarantine import MAX_EVENTS
from receiver.encryption.cipher import Damaged, KeyMissing
from receiver.outbox.request import build_row, with_payload_comparison
from receiver.outbox.statement import build_companion_statement, build_insert

if TYPE_CHECKING:
    from receiver.app.definition import App
    from receiver.app.task import Task
    from receiver.core.handler.transaction import OnResult, Transaction
    from receiver.core.inbox.outcome import HandlerFailed
    from receiver.core.quarantine.rows import Quarantine

_REFUSAL: Final = "this is no result of an exactly_once task that the app now defines without that option"


def make_handler(app: App) -> OnResult:
    """Return the result handler that submits the tasks."""

    async def resubmit(tx: Transaction, event: Event) -> None:
        if not is_ready(app, event):
            raise NotAllowed(_REFUSAL)
        payload = hand_backs.handed_back_payload(event)
        if (task := _find_task(app, event)) is not None:
            # If the payload is encrypted, the task's version names the key.
            task_version = (hand_backs.handed_back_versions(event) or "").partition(" ")[0]
            await _submit(tx, event, task, decrypt_payload(task_version, payload))
            return
        # It is none of the App's own tasks, so it is a Celery task, and the payload is its message. Sending that again
        # keeps the task's Celery id and its chain.
        from receiver.celery.messages import conversion

        submission = conversion.build_submission(app.celery, conversion.parse_and_decrypt_message(payload))
        # If the outbox has the key already, only the payloads are compared, so that the options may differ.
        await tx.execute(build_insert(with_payload_comparison(build_row(*submission), submission.key)))

    return resubmit


async def _submit(tx: Transaction, event: Event, task: Task[Any, Any, Any], payload: bytes) -> None:
    """Submit the new task, and make whatever waits for the old task's key wait for the new task.

    The old task has only handed back its payload, but that is stored as a success. So tasks with `after=[old key]`
    would start before the work is done. They follow the old key's row in the outbox, which is updated twice:

    1. Now, the row keeps the old task's id, and gets a `reason` which says that this success does not count.
    2. When the new task's result is stored, `receiver.flows.commit_hook` finds the old key in a label of that result,
       and gives the row the new task's id.
    """
    labels = dict(event.labels)
    if event.key:
        has_room = len(labels.keys() | {successors.RESUBMITTED_KEY_LABEL}) <= LABELS_MAX
        if has_room:
            labels.setdefault(successors.RESUBMITTED_KEY_LABEL, event.key)
        identifiers = {"key": event.key, "task_id": event.task_id, "queue_id": event.queue_id, "handler": event.handler}
        # With RESUBMITTED, the waiting tasks go on waiting. Without room for the label, step 2 cannot happen, and
        # UNFOLLOWED makes them count the key as missing.
        reason = successors.RESUBMITTED if has_room else successors.UNFOLLOWED
        # With `is_final` false, this skips a row that has the id of a newer task by now.
        await tx.execute(
            build_companion_statement((POINT_TO_TASK_TEXT, {**identifiers, "reason": reason, "is_final": False}))
        )
    # The payload is passed on as raw JSON, because decoding and encoding it could change a value. The labels go with
    # it, because one of them says what a null in the payload means.
    await tx.execute(task.statement(Raw(payload), labels=labels))


def is_refusal(failure: HandlerFailed) -> bool:
    """Whether the failure only means that the handler from `make_handler` has refused the result."""
    return failure.reason == _REFUSAL


async def find_ready_deliveries(app: App, quarantine: Quarantine) -> list[str]:
    """Return the deliveries in the quarantine whose events can be resubmitted, oldest first.

    Raises NotCommitted. Safe to cancel.
    """
    ready = []
    # The quarantine can hold a few more than MAX_EVENTS, so the limit leaves room.
    for entry in reversed(await quarantine.list_open(2 * MAX_EVENTS)):
        with suppress(InvalidJSON, InvalidValue, KeyMissing, Damaged):
            entry_and_text = await quarantine.read(entry.delivery_id)
            if entry_and_text is None:
                continue
            _, text = entry_and_text
            if is_ready(app, Event.parse(text.encode())):
                ready.append(entry.delivery_id)
    return ready


def is_ready(app: App, event: Event) -> bool:
    """Whether the event can be resubmitted: it is for the body of a task that is no longer `exactly_once`.

    If the task still had the option, its worker would only return the payload again.
    """
    if hand_backs.handed_back_versions(event) in hand_backs.CELERY_BODIES and app.celery is not None:
        from receiver.celery.messages import conversion

        return conversion.calls_ordinary_task(
            app.celery, conversion.parse_and_decrypt_message(hand_backs.handed_back_payload(event))
        )
    task = _find_task(app, event)
    return task is not None and task.body is None  # only a task with `exactly_once` has a `body`


def _find_task(app: App, event: Event) -> Task[Any, Any, Any] | None:
    """Return the App's task with the name and the versions that the event has, or None.

    A result has the versions of the task that handed it back. For an encrypted task, these include the id of the
    encryption key, so `handler_for_key` adds that id to each task's own versions before they are compared.
    """
    versions = hand_backs.handed_back_versions(event) or ""
    key_id = key_id_in(versions)
    for task in app.tasks:
        handler = task.handler if key_id is None else handler_for_key(task.handler, key_id)
        if (task.name, exactly_once.versions_of(handler)) == (event.handler, versions):
            return task
    return None
