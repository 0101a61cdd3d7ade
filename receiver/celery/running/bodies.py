"""Load a large Celery message from MySQL, in the thread or the process that runs its task.

A message that is too large for a task of Orbit is stored in parts in the table `receiver_bodies`. The task's payload is
then only a *reference*, which has the message's main headers, and its location in REFERENCE_FIELD; see
`receiver.celery.messages.large`. The location has the task's idempotency `key`, and the digest `sha256` of that key and
the message. The digest both finds the parts and shows whether they are complete.

A *handler* here is the function that a worker calls with a task's payload, and not an application's result handler. It
raises WorkerFailure to make the attempt fail. This module wraps such handlers, so that they get the whole message.

An *announcement* is an internal task that tells Celery how another task has ended, so that its state is stored and its
callbacks run. Its message is a copy of that task's, with the outcome in the field `end`.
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
from receiver.records.bodies.parts import READ_PARTS

Handler: TypeAlias = Callable[[Raw, TaskContext], object]


_log: Final = get_logger(__name__)


def wrap_task_handler(run: Handler) -> Handler:
    """Return a handler that takes a reference, and calls `run` with the whole message."""

    def run_large(payload: Raw, context: TaskContext) -> object:
        reference = parse_stored_message(bytes(payload))
        text = _read_message(reference[REFERENCE_FIELD], context)
        if text is None:
            # Celery must learn of this failure, so write an announcement into the outbox, the table of tasks to send.
            # Usually, the receiver does that when it stores the failure, and builds it from the task's own outbox row.
            # But a restore from a backup that has lost the message has lost that row too.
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
    """Return a stored message, or None if it is missing or damaged. Raises WorkerFailure.

    If MySQL is unavailable, `wait_during_task` keeps trying until the task is told to stop.
    """
    try:
        with outages.wait_during_task(context):
            rows = own_connection.fetch(READ_PARTS, {"sha256": location["sha256"]})
    except OperationalError as error:
        _log.warning("large message not read", key=location["key"], reason=str(error))
        raise WorkerFailure("MESSAGE_NOT_READ", retryable=True) from error  # nothing of the task has run
    text = b"".join(part for (part,) in rows)
    # Without any rows the text is empty, so this also finds a missing message.
    if large.digest_of(location["key"], text) != location["sha256"]:
        todo = "restore its rows of receiver_bodies and retry the task, or send it again"
        _log.error("large message missing", key=location["key"], todo=todo)
        return None
    return text
