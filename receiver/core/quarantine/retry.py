"""Retry events from the quarantine, exactly as if they had just arrived."""

from __future__ import annotations

import math
from contextlib import aclosing
from typing import TYPE_CHECKING, Final, NamedTuple, TypeAlias

from orbit.mysql.times import LaneTimes
from orbit.protocol.errors import InvalidJSON, InvalidValue
from orbit.protocol.events.event import Event
from orbit.runtime import lease_clock
from orbit.runtime.settings import SettingsError
from receiver.core.inbox.decision import Acknowledge, verdict_of
from receiver.core.inbox.entry import Entry
from receiver.core.inbox.outcome import InvalidEvent, Outcome
from receiver.core.quarantine.refusal import RefusedEvent

if TYPE_CHECKING:
    from collections.abc import AsyncGenerator, Sequence

    from receiver.core.inbox.outcome import Applied, EventRefused, HandlerFailed, Undecided
    from receiver.core.inbox.queue import InboxQueue
    from receiver.core.quarantine.rows import Quarantine, QuarantineEntry

RETRY_TIMEOUT_S: Final = 30.0
BY_HAND_S: Final = 60
"""The least time for a transaction of a command, which has no lease to keep."""

_Verdict: TypeAlias = "Applied | EventRefused | Undecided | None"


class Retried(NamedTuple):
    """How a retry has ended. `verdict` is None if the quarantine has no entry for the delivery. `key` is the task's."""

    delivery_id: str
    verdict: _Verdict
    key: str | None


def by_hand_times(call_timeout_s: float) -> LaneTimes:
    """Return the times of a command's lane. `work_s` is the time for each of its transactions."""
    return LaneTimes(statement_s=BY_HAND_S, wait_timeout_s=BY_HAND_S + 2, work_s=max(BY_HAND_S, call_timeout_s))


async def retry_in_order(
    queue: InboxQueue, quarantine: Quarantine, delivery_ids: Sequence[str]
) -> AsyncGenerator[Retried]:
    """Store these quarantined events for a command, in batches where their calls allow that.

    Yield each one's end, in the given order. Each event is tried for BY_HAND_S. The queue must be `sequential`, and
    goes on meanwhile, so it cannot share the quarantine's lane.

    Use it with `aclosing`. Raises like `retry_in_queue`, except for what is a verdict. Safe to cancel and to repeat.
    """
    rows = await quarantine.read_all(delivery_ids)
    verdicts: dict[int, _Verdict] = {}
    entries = []
    for position, delivery_id in enumerate(delivery_ids):
        if delivery_id not in rows:
            verdicts[position] = None
            continue
        try:
            event = _event_for(queue, *rows[delivery_id])
        except InvalidEvent as error:
            verdicts[position] = error
        else:
            entries.append(Entry(event=event, position=position, deadline=math.inf, timeout_s=BY_HAND_S))

    async with aclosing(queue.put(entries)) as decisions:
        for position, delivery_id in enumerate(delivery_ids):
            while position not in verdicts:
                decision, decided = await anext(decisions)
                for entry in decided:
                    verdicts[entry.position] = verdict_of(decision)
                    if isinstance(decision, Acknowledge):
                        stored, _ = rows[delivery_ids[entry.position]]
                        await _accept(quarantine, stored, entry.event)
            yield Retried(delivery_id, verdicts[position], rows[delivery_id][0].key if delivery_id in rows else None)
    await quarantine.erase_failures_of(delivery_ids)


async def retry_in_queue(queue: InboxQueue, quarantine: Quarantine, delivery_id: str) -> Applied | None:
    """Store a quarantined event through a receiver's `queue`, even one that an operator has discarded.

    Return None if the quarantine has no entry for this delivery.

    Raises EventRefused if it is still refused, Undecided if the database did not store it in time, the errors of
    the quarantine, and SettingsError if it needs a handler that `queue` lacks. Safe to cancel and to repeat: an event
    that is already stored is a duplicate.
    """
    entry_and_text = await quarantine.read(delivery_id)
    if entry_and_text is None:
        return None
    entry, text = entry_and_text
    event = _event_for(queue, entry, text)
    applied = await queue.apply(event, deadline=lease_clock.now() + RETRY_TIMEOUT_S, is_requested=True)
    await _accept(quarantine, entry, event)
    await quarantine.erase_failures_of([delivery_id])
    return applied


def _event_for(queue: InboxQueue, entry: QuarantineEntry, text: str) -> Event:
    if entry.reason == Outcome.HANDLER_FAILED and not queue.has_handler:
        raise SettingsError("RECEIVER_HANDLER", "is not set, so the event would be stored without your rows")
    try:
        return Event.parse(text.encode())
    except (InvalidJSON, InvalidValue) as error:
        raise InvalidEvent(str(error)) from None


async def _accept(quarantine: Quarantine, entry: QuarantineEntry, stored: Event) -> None:
    # An entry that was refused as invalid has the digest of its raw text, which can differ from the parsed event's.
    if stored.sha256 != entry.event_sha256:
        await quarantine.accept(entry.delivery_id, stored.sha256)


async def record_failure(quarantine: Quarantine, delivery_id: str, error: HandlerFailed) -> None:
    """Give an entry the exception of its retry. Raises the errors of the quarantine. Safe to cancel."""
    # That this process lacks the task's function says nothing about why the function fails.
    if not error.unknown_type and (entry_and_text := await quarantine.read(delivery_id)) is not None:
        entry, text = entry_and_text
        refused = RefusedEvent.from_error(delivery_id, Event.parse(text.encode()), error.outcome, error)
        await quarantine.keep_again(entry, refused)
