"""Build the messages of Celery's remote control, which are stored as text in the table `receiver_control`."""

from __future__ import annotations

from base64 import b64encode
from typing import TYPE_CHECKING, Any

from kombu import serialization
from kombu.utils import json
from kombu.utils.encoding import ensure_bytes

from receiver.celery.records.control import MAX_MESSAGE_BYTES

if TYPE_CHECKING:
    from collections.abc import Mapping

    from receiver.celery.messages.conversion import Message


def make_reply_message(mailbox: Any, ticket: str, reply_by_worker: Mapping[str, object]) -> Message:
    """Return a reply as the message that kombu's mailbox expects.

    Raises kombu's EncodeError if the mailbox's serializer cannot write the reply.
    """
    content_type, encoding, body = serialization.dumps(reply_by_worker, mailbox.serializer)
    return {
        "body": b64encode(ensure_bytes(body)).decode(),
        "content-type": content_type,
        "content-encoding": encoding,
        "headers": {"ticket": ticket, "clock": mailbox.clock.forward()},
        "properties": {"body_encoding": "base64", "delivery_tag": ticket, "delivery_info": {}},
    }


def serialize_message(message: Message) -> str:
    """Return a command or a reply as it is stored, in ASCII. Raises ValueError if it is too large."""
    text: str = json.dumps(message)
    if len(text) > MAX_MESSAGE_BYTES:
        raise ValueError(
            f"a message of remote control can have {MAX_MESSAGE_BYTES} bytes, but this one has {len(text)}"
        )
    return text
