"""Load a large Celery message from MySQL, in the thread or the process that runs its task.

The reference's digest both finds the message's parts and shows whether they are complete.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Any, Final, TypeAlias

from kombu.exceptions import OperationalError
from kombu.utils import json
from msgspec import Raw

from orbit.runtime.logs import get_logger
from orbit.sdk.runner.handlers import TaskContext, WorkerFailure
from receiver.celery.messages import large
from receiver.celery.messages.conversion import REFERENCE_FIELD, build_announcement, parse_stored_message
from receiver.celery.sending import outages, own_connection, writing
from receiver.outbox.records.bodies.parts import READ_PARTS

Handler: TypeAlias = Callable[[Raw, TaskContext], object]


_log: Final = get_logger(__name__)


def wrap_task_handler(run: Handler) -> Handler:

    def run_large(payload: Raw, context: TaskContext) -> object:
        reference = parse_stored_message(bytes(payload))
        text = _read_message(reference[REFERENCE_FIELD], context)
        if text is None:
            # Celery must learn of this failure, so send an announcement. Usually, the receiver does that when it stores
            # the failure, and builds it from the task's own outbox row. But a restore from a backup that has lost the
            # message has lost that row too.
            with outages.wait_during_task(context):
                writing.write(build_announcement(reference, state="FAILED", code=large.MESSAGE_MISSING))
            raise WorkerFailure(large.MESSAGE_MISSING, details={"table": "receiver_bodies"})
        return run(Raw(text), context)

    return run_large


def wrap_announcement_handler(announce: Handler) -> Handler:
    """Like `wrap_task_handler`, for the handler of announcements.

    If the message is missing, this goes on with a placeholder. Otherwise, Celery would never learn that the task has
    ended, and would show it as PENDING for ever.
    """

    def announce_large(payload: Raw, context: TaskContext) -> object:
        reference = parse_stored_message(bytes(payload))
        text = _read_message(reference[REFERENCE_FIELD], context)
        message = large.placeholder_for_missing(reference) if text is None else parse_stored_message(text)
        # An announcement can refer to the stored message of the ended task itself, which has no `end`. The outcome is
        # then only in the reference.
        message.setdefault("end", reference["end"])
        return announce(Raw(json.dumps(message).encode()), context)

    return announce_large


def _read_message(location: Mapping[str, Any], context: TaskContext) -> bytes | None:
    """Return a stored message, or None if it is missing or damaged. Raises WorkerFailure."""
    try:
        with outages.wait_during_task(context):
            rows = own_connection.fetch(READ_PARTS, {"sha256": location["sha256"]})
    except OperationalError as error:
        _log.warning("large message not read", key=location["key"], reason=str(error))
        raise WorkerFailure("MESSAGE_NOT_READ", retryable=True) from error  # nothing of the task has run
    text = b"".join(part for (part,) in rows)
    if large.digest_of(location["key"], text) != location["sha256"]:
        todo = "restore its rows of receiver_bodies and retry the task, or send it again"
        _log.error("large message missing", key=location["key"], todo=todo)
        return None
    return text
