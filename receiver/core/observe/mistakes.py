"""Store a handler's mistakes in the table `receiver_state`, where they outlive the process until they are dismissed.

`receiver.core.handler.mistakes` says what a mistake is.
"""

from __future__ import annotations

import asyncio
from functools import partial
from typing import TYPE_CHECKING, Final, NamedTuple

import msgspec

from orbit.mysql.errors import CommitUnconfirmed, NotCommitted
from orbit.runtime.progress import idle, watched
from receiver.core.handler.mistake_rows import MISTAKE_KEY_PREFIX, write_mistakes
from receiver.core.handler.mistakes import ACCEPTABLE_KINDS, Mistake, MistakeKind
from receiver.core.records import state

if TYPE_CHECKING:
    from collections.abc import Mapping
    from datetime import datetime
    from typing import Never

    from orbit.mysql.lane import Lane
    from orbit.mysql.pool import LanePool
    from receiver.core.handler.mistakes import Mistakes
    from receiver.core.settings import ConsumeSettings

MAX_SHOWN: Final = 20
"""At most this many mistakes are shown. Further ones appear when these are dismissed."""
WRITE_INTERVAL_S: Final = 1.0
"""A handler can make a mistake for every event, so mistakes are written at most this often."""


class RecordedMistake(NamedTuple):
    """A mistake, with the event and the time at which it was last made."""

    mistake: Mistake
    event_id: str
    at: datetime


@watched("mistakes")
async def keep_recording_mistakes(mistakes: Mistakes, lanes: LanePool, scope: Mapping[str, str]) -> Never:
    """Write mistakes to `receiver_state` as they are made. Safe to cancel.

    This uses separate transactions, because the transaction of the event may roll back.
    """
    unwritten: dict[Mistake, str] = {}
    while True:
        if not unwritten:
            with idle():
                await mistakes.wait()
        unwritten |= mistakes.take()
        values = {
            mistake: msgspec.json.encode([*mistake, event_id]).decode() for mistake, event_id in unwritten.items()
        }
        try:
            await lanes.run(partial(write_mistakes, scope, values), budget_s=state.CALL_TIMEOUT_S)
            unwritten.clear()
        except (NotCommitted, CommitUnconfirmed) as error:
            if isinstance(error, NotCommitted) and not error.kind.is_transient:
                # Trying again would not help, and the mistakes are in the log.
                unwritten.clear()
        await asyncio.sleep(WRITE_INTERVAL_S)


async def read_mistakes(lane: Lane | LanePool, settings: ConsumeSettings) -> list[RecordedMistake]:
    """Return the mistakes that nobody has dismissed or accepted. Raises NotCommitted. Safe to cancel."""
    mistakes = []
    for row in await state.read_with_prefix(lane, settings.scope, MISTAKE_KEY_PREFIX, MAX_SHOWN):
        try:
            kind, line, event_id = msgspec.json.decode(row.value, type=tuple[MistakeKind, str, str])
        except msgspec.MsgspecError:
            continue  # another version has written it
        if not (kind in ACCEPTABLE_KINDS and settings.mistakes.accept_outside_writes):
            mistakes.append(RecordedMistake(Mistake(kind, line), event_id, row.updated_at))
    return mistakes


async def dismiss(lane: Lane, settings: ConsumeSettings) -> list[RecordedMistake]:
    """Dismiss and return the mistakes that `read_mistakes` finds. Raises DatabaseError. Safe to cancel and repeat."""
    if mistakes := await read_mistakes(lane, settings):
        await lane.run(
            partial(write_mistakes, settings.scope, {recorded.mistake: "" for recorded in mistakes}),
            budget_s=state.CALL_TIMEOUT_S,
        )
    return mistakes
