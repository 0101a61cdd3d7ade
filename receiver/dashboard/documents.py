"""Read the user's data that a task's page only shows on request: its payload, its result, and why that has failed."""

from __future__ import annotations

from typing import TYPE_CHECKING, NamedTuple

import msgspec

from orbit.protocol.celery import has_end, has_message, without_end
from orbit.protocol.encrypted import ENCRYPTED, key_id_in
from receiver.core.restore.deliveries import fetch_events

if TYPE_CHECKING:
    from receiver.core.quarantine.failure import Failure
    from receiver.tracking.reader import Task, TaskReader


class Documents(NamedTuple):
    """Each is None if there is none, or if it could reveal hidden arguments. `failure` is that of a result handler."""

    payload: str | None
    value: str | None
    failure: Failure | None


class _Event(msgspec.Struct):
    result: msgspec.Raw = msgspec.Raw()


async def read_documents(reader: TaskReader, task: Task) -> Documents:
    """Read them from Orbit, or else from the quarantine. Raises what `TaskReader` raises. Safe to cancel.

    A sender can hide a Celery task's arguments from monitoring, with `argsrepr` and `kwargsrepr`. But the payload is
    the whole message, with the real arguments. So it is left out, and so are the parts of a result that have messages.
    """
    run, refusal = task.facts.run, task.facts.refusal
    payload = result = None
    if run is not None and key_id_in(run.task.handler_version):
        payload = result = ENCRYPTED
    elif run is not None:
        full_task = await reader.client.get_task(run.task.task_id)
        payload, result = bytes(full_task.payload).decode(), bytes(full_task.result or b"").decode()
    elif refusal is not None and (entry_and_text := await reader.quarantine.read(refusal.delivery_id)):
        result = _result_in(entry_and_text[1])
    elif (unstored := task.facts.unstored) is not None:
        async for event in fetch_events(reader.client, reader.settings.subscription_id, [unstored.event_id]):
            result = _result_in(event.text)
    failure = None if refusal is None else await reader.quarantine.read_failure(refusal.delivery_id)
    return Documents(None if task.call is not None else payload, visible_value(result), failure)


def visible_value(result: str | None) -> str | None:
    """Return what a page may show of a result. No I/O.

    A Celery task's result can wrap its return value in an "end", which also has the messages of the next steps. Only
    the value is kept. Any other result that contains a message is hidden entirely.
    """
    if result and has_end(result):
        return without_end(result)
    return result if result and not has_message(result) else None


def _result_in(event: str) -> str | None:
    try:
        return bytes(msgspec.json.decode(event, type=_Event).result).decode()
    except (msgspec.MsgspecError, RecursionError):  # the quarantine also has invalid events
        return None
