"""The mistakes of a handler in `receiver_state`, where they outlast the process until a person dismisses them."""

from __future__ import annotations

import asyncio
from functools import partial
from hashlib import sha256
from typing import TYPE_CHECKING, Final, NamedTuple

import msgspec

from orbit.mysql.errors import CommitUnconfirmed, NotCommitted
from receiver.handler.mistakes import Kind, Mistake
from receiver.inbox import state
from receiver.inbox.access import Rows, if_migrated

if TYPE_CHECKING:
    from collections.abc import Mapping
    from datetime import datetime
    from typing import Never

    from orbit.mysql.lane import Lane
    from orbit.mysql.pool import LanePool
    from orbit.mysql.transaction import Transaction
    from receiver.handler.mistakes import Mistakes
    from receiver.settings import ConsumeSettings

MOST: Final = 20
"""So many are shown. Further ones appear when these are dismissed."""
PAUSE_S: Final = 1.0
"""A handler can make a mistake for every event, so they are written at most this often."""

_PREFIX: Final = "mistake:"


class Recorded(NamedTuple):
    """A mistake, with the event and the time at which it was last made."""

    mistake: Mistake
    event_id: str
    at: datetime


async def record(mistakes: Mistakes, lanes: LanePool, scope: Mapping[str, str]) -> Never:
    """Write mistakes as they are made, in transactions of their own: that of the event may fail. Safe to cancel."""
    unwritten: dict[Mistake, str] = {}
    while True:
        if not unwritten:
            await mistakes.wait()
        unwritten |= mistakes.take()
        values = {one: msgspec.json.encode([*one, event_id]).decode() for one, event_id in unwritten.items()}
        try:
            await lanes.run(partial(_write, scope, values), budget_s=state.CALL_S)
            unwritten.clear()
        except (NotCommitted, CommitUnconfirmed) as error:
            if isinstance(error, NotCommitted) and not error.kind.passes:
                unwritten.clear()  # the log has them, and the start has warned that the table cannot be used
        await asyncio.sleep(PAUSE_S)


async def recorded(lane: Lane | LanePool, settings: ConsumeSettings) -> list[Recorded]:
    """Return the mistakes that nobody has dismissed or accepted. Raises NotCommitted. Safe to cancel."""
    pattern = f"{_PREFIX}{Kind.LATE_WRITE if settings.mistakes.accept_outside_writes else ''}%"
    reading = Rows(lane, settings.scope, state.CALL_S).fetch(state.NAMED_LIKE, pattern=pattern, most=MOST)
    found = []
    for _, value, at in await if_migrated(reading) or ():
        try:
            kind, line, event_id = msgspec.json.decode(value, type=tuple[Kind, str, str])
        except msgspec.MsgspecError:
            continue  # a later version has written it
        found.append(Recorded(Mistake(kind, line), event_id, at))
    return found


async def dismiss(lane: Lane, settings: ConsumeSettings) -> list[Recorded]:
    """Forget the mistakes that `recorded` returns, and return them. Raises DatabaseError. Safe to cancel and repeat."""
    if found := await recorded(lane, settings):
        await lane.run(partial(_write, settings.scope, {one.mistake: "" for one in found}), budget_s=state.CALL_S)
    return found


async def _write(scope: Mapping[str, str], values: Mapping[Mistake, str], transaction: Transaction) -> None:
    for mistake, value in sorted(values.items()):
        name = f"{_PREFIX}{mistake.kind}:{sha256(mistake.line.encode()).hexdigest()}"
        await state.write(transaction, scope, name, value)
