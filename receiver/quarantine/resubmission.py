"""Turn a result that waits for an `exactly_once` body into an ordinary task.

The result is stored as any other, with a handler that submits the task. So the inbox decides between this and a process
that still has the body: only one of them commits.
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
from receiver.encryption.cipher import Damaged, KeyMissing
from receiver.handler.guard import NotAllowed
from receiver.outbox.request import build_row, with_payload_comparison
from receiver.outbox.statement import build_companion_statement, build_insert
from receiver.records.outbox import successors
from receiver.records.outbox.transitions import POINT_TO_TASK_TEXT
from receiver.records.quarantine import MAX_EVENTS

if TYPE_CHECKING:
    from receiver.app.definition import App
    from receiver.app.task import Task
    from receiver.handler.transaction import OnResult, Transaction
    from receiver.inbox.outcome import HandlerFailed
    from receiver.quarantine.rows import Quarantine

_REFUSAL: Final = "this is no result of an exactly_once task that the app now defines without that option"


def make_handler(app: App) -> OnResult:
    """Return the handler that submits the tasks. It refuses a result for which `is_ready` is false."""

    async def resubmit(tx: Transaction, event: Event) -> None:
        if not is_ready(app, event):
            raise NotAllowed(_REFUSAL)
        payload = exactly_once.handed_back_payload(event)
        if (task := _find_task(app, event)) is not None:
            version = (exactly_once.handed_back_versions(event) or "").partition(" ")[0]
            await _submit(tx, event, task, decrypt_payload(version, payload))
            return
        from receiver.celery.messages import conversion

        submission = conversion.build_submission(app.celery, conversion.parse_and_decrypt_message(payload))
        await tx.execute(build_insert(with_payload_comparison(build_row(*submission), submission.key)))

    return resubmit


async def _submit(tx: Transaction, event: Event, task: Task[Any, Any, Any], payload: bytes) -> None:
    """The result is stored as a success. But what waits for its key must wait for the new task; see `successors`."""
    labels = dict(event.labels)
    if event.key:
        has_room = len(labels.keys() | {successors.RESUBMITTED_KEY_LABEL}) <= LABELS_MAX
        if has_room:
            labels.setdefault(successors.RESUBMITTED_KEY_LABEL, event.key)
        identifiers = {"key": event.key, "task_id": event.task_id, "queue_id": event.queue_id, "handler": event.handler}
        reason = successors.RESUBMITTED if has_room else successors.UNFOLLOWED
        await tx.execute(
            build_companion_statement((POINT_TO_TASK_TEXT, {**identifiers, "reason": reason, "is_final": False}))
        )
    # As it was stored, because decoding can change a value, and a label says what null means.
    await tx.execute(task.statement(Raw(payload), labels=labels))


def is_refusal(failure: HandlerFailed) -> bool:
    """Whether that handler has refused a result."""
    return failure.reason == _REFUSAL


async def find_ready_deliveries(app: App, quarantine: Quarantine) -> list[str]:
    """Return the open deliveries that are ready, oldest first. Raises NotCommitted. Safe to cancel."""
    ready = []
    for entry in reversed(await quarantine.list_open(2 * MAX_EVENTS)):
        with suppress(InvalidJSON, InvalidValue, KeyMissing, Damaged):
            if (entry_and_text := await quarantine.read(entry.delivery_id)) and is_ready(
                app, Event.parse(entry_and_text[1].encode())
            ):
                ready.append(entry.delivery_id)
    return ready


def is_ready(app: App, event: Event) -> bool:
    """Whether the event waits for a body whose task has lost the option. With it, a worker would hand it back again."""
    if exactly_once.handed_back_versions(event) in exactly_once.CELERY_BODIES and app.celery is not None:
        from receiver.celery.messages import conversion

        return conversion.calls_ordinary_task(
            app.celery, conversion.parse_and_decrypt_message(exactly_once.handed_back_payload(event))
        )
    task = _find_task(app, event)
    return task is not None and task.body is None


def _find_task(app: App, event: Event) -> Task[Any, Any, Any] | None:
    versions = exactly_once.handed_back_versions(event) or ""
    key_id = key_id_in(versions)
    for task in app.tasks:
        handler = task.handler if key_id is None else handler_for_key(task.handler, key_id)
        if (task.name, exactly_once.versions_of(handler)) == (event.handler, versions):
            return task
    return None
