"""Store a Celery message that is too large for the payload of a task in Orbit.

The sender writes the message in parts into the table `receiver_bodies`, and Orbit only gets a *reference* to these rows
(the claim check pattern). A reference looks like a message without a body, so the dashboard can show its name and id.

References share two handler names of their own. Of an announcement's `end`, the reference keeps a summary. Tasks that
are already queued have this format, so it may only get further fields.
"""

from __future__ import annotations

import hashlib
from typing import TYPE_CHECKING, Any, Final

from kombu.utils import json
from msgspec import Raw

from orbit.protocol.celery_names import LARGE_HANDLER, OTHER_QUEUE_HANDLER, TASK_LABEL, name_of
from orbit.protocol.encrypted import version_with
from orbit.protocol.limits import KIB, Limits
from receiver.app.queues import version_for_queue
from receiver.celery.messages import encrypted, envelope, first_sent, steps
from receiver.celery.messages.conversion import (
    ANNOUNCE_HANDLER,
    LARGE_ANNOUNCE_HANDLER,
    REFERENCE_FIELD,
    Submission,
    parse_stored_message,
)
from receiver.flows.records.results.rows import UNUSED_PIECES_S
from receiver.outbox.records.bodies.parts import INSERT_PART

if TYPE_CHECKING:
    from collections.abc import Mapping

    from receiver.celery.messages.conversion import Message
    from receiver.outbox.records.inserts import CompanionWrite
    from receiver.outbox.request import Options

MESSAGE_MISSING: Final = "MESSAGE_MISSING"

_MAX_PAYLOAD_BYTES: Final = Limits().payload_bytes
_PART_BYTES: Final = 256 * KIB
"""Even if every character is escaped, a part's INSERT is shorter than that of the largest payload."""

_SHORTENED_HEADERS: Final = ("argsrepr", "kwargsrepr")
_SHORTENED_LENGTH: Final = 1024


def is_large(task: Submission) -> bool:
    return len(task.payload) > _MAX_PAYLOAD_BYTES


def digest_of(key: str, text: bytes) -> str:
    """Return the id of a stored message. It covers the task's key, so no two tasks share rows that pruning deletes."""
    return hashlib.sha256(key.encode() + b"\n" + text).hexdigest()


def to_reference(task: Submission) -> Submission:
    """Return the task that Orbit gets instead of a large one."""
    text = bytes(task.payload)
    message = parse_stored_message(text)
    headers = message["headers"]
    # An application's own headers can have any size, so a reference has only these.
    kept = {name: headers[name] for name in envelope.DESCRIBING_HEADERS if name in headers}
    shortened = {name: headers[name][:_SHORTENED_LENGTH] for name in _SHORTENED_HEADERS if name in headers}
    reference = {
        "headers": kept | shortened,
        "queue": message["queue"],
        REFERENCE_FIELD: {"key": task.key, "sha256": digest_of(task.key, text), "bytes": len(text)},
    }
    reference |= {
        name: message[name]
        for name in (first_sent.KEY_FIELD, first_sent.TIME_FIELD, steps.LINEAGE_FIELD)
        if name in message
    }
    if "end" in message:
        reference["end"] = {name: message["end"].get(name) for name in ("state", "code")}
    labels = (task.options.get("labels") or {}) | {TASK_LABEL: name_of(headers["task"])}
    if (key_id := encrypted.key_id_for(message)) is not None:
        reference[encrypted.KEY_ID_FIELD] = key_id
    # The shared handler says nothing about which workers may run the task, so the version must: it names the Celery
    # queue, and the encryption key if there is one. Announcements, and calls that name another queue than their task's
    # usual one, already have a shared handler, and so have such a version.
    has_shared_handler = task.handler in {ANNOUNCE_HANDLER, OTHER_QUEUE_HANDLER}
    version = (
        task.options["version"] if has_shared_handler else version_with(key_id, version_for_queue(message["queue"]))
    )
    changed_options: Options = {"labels": labels, "version": version}
    handler = LARGE_ANNOUNCE_HANDLER if task.handler == ANNOUNCE_HANDLER else LARGE_HANDLER
    return Submission(handler, Raw(json.dumps(reference).encode()), task.key, task.options | changed_options)


def insert_statements(task: Submission, queue_id: str) -> list[CompanionWrite]:
    text = bytes(task.payload)
    common = {"sha256": digest_of(task.key, text), "operation_key": str(task.key), "queue_id": queue_id, "ahead_s": 0}
    # kombu's JSON is ASCII, so it can be cut anywhere, and no character set of a connection changes it.
    parts = (text[start : start + _PART_BYTES].decode("ascii") for start in range(0, len(text), _PART_BYTES))
    return [(INSERT_PART, {**common, "part": number, "content": part}) for number, part in enumerate(parts)]


def with_delayed_pruning(writes: list[CompanionWrite]) -> list[CompanionWrite]:
    """Date a message's rows 30 days (UNUSED_PIECES_S) into the future, because its outbox row is only written later.

    That is so for the next step of a running task, whose row commits with that task's result. Until then, pruning would
    take the message's rows for those of a task that is gone, and delete them.
    """
    return [
        (text, {**values, "ahead_s": UNUSED_PIECES_S} if text is INSERT_PART else values) for text, values in writes
    ]


def placeholder_for_missing(reference: Mapping[str, Any]) -> Message:
    """Return a message that can still announce a failure, for an announcement whose rows are gone. Never run it."""
    end = reference["end"]
    if end["state"] == "SUCCEEDED":  # its value was in the rows
        end = {"state": "FAILED", "code": MESSAGE_MISSING}
    return placeholder_message(reference) | {"end": end}


def placeholder_message(message: Mapping[str, Any]) -> Message:
    """Return a message with the same headers and queue, but without arguments. Never run it.

    It stands in for a message that is lost, so that an announcement can still report how its task has ended.
    """
    return {
        "headers": message["headers"],
        "queue": message["queue"],
        # kombu does not decode a binary body without a content type, so `accept_content` need not have JSON.
        "body": [[], {}, {}],
        "content-type": None,
        "content-encoding": "binary",
        "properties": {"body_encoding": None, "delivery_info": {}},
    }
