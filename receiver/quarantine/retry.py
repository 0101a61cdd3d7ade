"""Retry an event from the quarantine (the dead-letter table), exactly as if it had just arrived.

`receiver quarantine` and the workers do this when an operator asks for it. An event is a task's result, and the
`InboxQueue` stores it together with the rows that the user's handler writes.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from orbit.protocol.errors import InvalidJSON, InvalidValue
from orbit.protocol.events.event import Event
from orbit.runtime import lease_clock
from orbit.runtime.settings import SettingsError
from receiver.inbox.outcome import InvalidEvent, Outcome
from receiver.inbox.queue import InboxQueue

if TYPE_CHECKING:
    from receiver.inbox.outcome import Applied
    from receiver.inbox.store import Store
    from receiver.quarantine.rows import Quarantine

RETRY_TIMEOUT_S: Final = 30.0


async def retry_event(store: Store, quarantine: Quarantine, delivery_id: str) -> Applied | None:
    """Like `retry_in_queue`, for a caller that has no running `InboxQueue`."""
    async with InboxQueue(store) as queue:
        return await retry_in_queue(queue, quarantine, delivery_id)


async def retry_in_queue(queue: InboxQueue, quarantine: Quarantine, delivery_id: str) -> Applied | None:
    """Store a quarantined event through `queue`, even one that an operator has discarded.

    Return None if the quarantine has no entry for this delivery. Otherwise, `Applied` says that the event is committed,
    and whether it was a duplicate.

    Raises EventRefused if it is still refused, Undecided if the database did not store it within 30 s, the errors of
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
    # With `is_requested`, the event gets a transaction of its own, and is not skipped for having been discarded.
    applied = await queue.apply(event, deadline=lease_clock.now() + RETRY_TIMEOUT_S, is_requested=True)
    # An entry counts as stored when the inbox, the table of stored events, has an event with the entry's digest. If an
    # older release refused the event as invalid, this one may have stored its text in another form, and so with another
    # digest. `accept` gives the entry that digest.
    if event.sha256 != entry.event_sha256:
        await quarantine.accept(delivery_id, event.sha256)
    return applied
