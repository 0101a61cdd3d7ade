"""Retry an event from the quarantine, exactly as if it had just arrived."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from orbit.mysql.times import LaneTimes
from orbit.protocol.errors import InvalidJSON, InvalidValue
from orbit.protocol.events.event import Event
from orbit.runtime import lease_clock
from orbit.runtime.settings import SettingsError
from receiver.core.inbox.outcome import InvalidEvent, Outcome
from receiver.core.inbox.queue import InboxQueue
from receiver.core.quarantine.refusal import RefusedEvent

if TYPE_CHECKING:
    from receiver.core.inbox.outcome import Applied, HandlerFailed
    from receiver.core.inbox.store import Store
    from receiver.core.quarantine.rows import Quarantine

RETRY_TIMEOUT_S: Final = 30.0
BY_HAND_S: Final = 60
"""The time for a transaction of a command, which has no lease to keep and no deliveries that wait behind it."""
BY_HAND_TIMES: Final = LaneTimes(statement_s=BY_HAND_S, wait_timeout_s=BY_HAND_S + 2)
"""For its lane, so that MySQL keeps the session while the handler takes its time."""


async def retry_event(store: Store, quarantine: Quarantine, delivery_id: str) -> Applied | None:
    """Like `retry_in_queue`, for a command. It has BY_HAND_S, and its store's lane needs BY_HAND_TIMES."""
    async with InboxQueue(store, budget_s=BY_HAND_S) as queue:
        return await retry_in_queue(queue, quarantine, delivery_id, timeout_s=BY_HAND_S)


async def retry_in_queue(
    queue: InboxQueue, quarantine: Quarantine, delivery_id: str, *, timeout_s: float = RETRY_TIMEOUT_S
) -> Applied | None:
    """Store a quarantined event through `queue`, even one that an operator has discarded.

    Return None if the quarantine has no entry for this delivery.

    Raises EventRefused if it is still refused, Undecided if the database did not store it in time, the errors of
    the quarantine, and SettingsError if it needs a handler that `queue` lacks. Safe to cancel and to repeat: an event
    that is already stored is a duplicate.
    """
    entry_and_text = await quarantine.read(delivery_id)
    if entry_and_text is None:
        return None
    entry, text = entry_and_text
    if entry.reason == Outcome.HANDLER_FAILED and not queue.has_handler:
        raise SettingsError("RECEIVER_HANDLER", "is not set, so the event would be stored without your rows")
    try:
        event = Event.parse(text.encode())
    except (InvalidJSON, InvalidValue) as error:
        raise InvalidEvent(str(error)) from None
    applied = await queue.apply(event, deadline=lease_clock.now() + timeout_s, is_requested=True)
    # An entry that was refused as invalid has the digest of its raw text, which can differ from the parsed event's.
    if event.sha256 != entry.event_sha256:
        await quarantine.accept(delivery_id, event.sha256)
    await quarantine.erase_failure(delivery_id)
    return applied


async def record_failure(quarantine: Quarantine, delivery_id: str, error: HandlerFailed) -> None:
    """Give an entry the exception of its retry. Raises the errors of the quarantine. Safe to cancel."""
    # That this process lacks the task's function says nothing about why the function fails.
    if not error.unknown_type and (entry_and_text := await quarantine.read(delivery_id)) is not None:
        entry, text = entry_and_text
        refused = RefusedEvent.from_error(delivery_id, Event.parse(text.encode()), error.outcome, error)
        await quarantine.keep_again(entry, refused)
