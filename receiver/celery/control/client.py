"""The sending side of Celery's remote control: publish a command, and collect the workers' replies."""

from __future__ import annotations

from contextvars import ContextVar
from typing import TYPE_CHECKING, Any, Final

from receiver.celery.control.replies import make_reply_message
from receiver.celery.messages.conversion import to_kombu_message
from receiver.celery.sending import revoking
from receiver.celery.sending.unsupported import check_command_supported

if TYPE_CHECKING:
    from collections.abc import Generator
    from typing import TypeAlias

    from receiver.celery.messages.conversion import Message

    Replies: TypeAlias = Generator[Message | None, None, None]
    """Yields the next reply, or None if there is none yet. Close it to release its connection."""

_REVOCATION_REPLY: Final = {"outbox": {"ok": "revocation written for all workers"}}

_PENDING_REPLIES: Final[ContextVar[Replies | None]] = ContextVar("receiver_celery_replies", default=None)
"""kombu publishes a command on one channel, and then collects its replies on another one, in the same thread."""


def publish_command(celery: Any, exchange: str, message: Message) -> None:
    """Send a command. Raises NotOffered, the errors of wrong settings, and kombu's OperationalError.

    A revocation commits with the caller's transaction. Any other command commits at once, because its caller may wait
    for the replies.
    """
    command = to_kombu_message(message, [message["content-type"]]).payload  # this process has just serialized it
    method, ticket = command["method"], command.get("ticket")
    check_command_supported(method)
    # A revocation is not broadcast. It is stored as rows that workers check before they run a task.
    if method in revoking.COMMANDS:
        revoking.publish(method, command["arguments"])
        _PENDING_REPLIES.set(_confirm_revocation(celery, ticket) if ticket else None)
        return
    from receiver.celery.control import database  # a process that only sends or revokes tasks loads no SQLAlchemy

    database.write_command(exchange, message)
    _PENDING_REPLIES.set(database.read_replies(ticket) if ticket else None)


def take_replies() -> Replies | None:
    """Return the replies to the command that the caller has just published, or None if it has asked for none."""
    replies = _PENDING_REPLIES.get()
    _PENDING_REPLIES.set(None)
    return replies


def _confirm_revocation(celery: Any, ticket: str) -> Replies:
    """Yield one made-up reply that confirms a revocation.

    No worker could answer, because the revocation may not be committed yet. It also takes effect if no worker is
    running.
    """
    yield make_reply_message(celery.control.mailbox, ticket, _REVOCATION_REPLY)
