"""The mistakes of a handler in `receiver_state`, where they outlast the process until a person dismisses them."""

from __future__ import annotations

import asyncio
from contextlib import suppress
from functools import partial
from hashlib import sha256
from typing import TYPE_CHECKING, Final, NamedTuple

import msgspec

from orbit.mysql.errors import CommitUnconfirmed, NotCommitted
from orbit.runtime.logs import get_logger
from receiver.handler.call import line_of_handler, name_of_handler
from receiver.handler.mistakes import Kind, Mistake
from receiver.inbox import state
from receiver.inbox.access import Rows, if_migrated, sql

if TYPE_CHECKING:
    from collections.abc import Mapping, Sequence
    from datetime import datetime
    from typing import Never

    from orbit.mysql.lane import Lane
    from orbit.mysql.pool import LanePool
    from orbit.mysql.transaction import Transaction
    from receiver.handler.mistakes import Mistakes
    from receiver.settings import ConsumeSettings, Settings

MOST: Final = 20
"""So many are shown. Further ones appear when these are dismissed."""
PAUSE_S: Final = 1.0
"""A handler can make a mistake for every event, so they are written at most this often."""

_PREFIX: Final = "mistake:"
_LINE: Final = "handler_line"
_NAME: Final = "handler_name"
_NONE: Final = ""
"""In place of the line, once a name that had a handler has run without it."""
_SAME_LINE: Final = sql(
    f"SELECT consumer_name FROM receiver_state WHERE queue_id = $queue_id AND name = '{_LINE}' AND value = $line"  # noqa: S608
    " AND consumer_name NOT IN ($names) ORDER BY updated_at DESC LIMIT 1"
)

_log: Final = get_logger(__name__)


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


async def note_handler(lane: Lane, settings: ConsumeSettings, earlier_names: Sequence[str]) -> None:
    """Remember where the handler is defined, before events are stored.

    Record a mistake at a name's first start if another name has the same handler, and when a handler is back after the
    name has run without one. Both can be intended, so they are not refused. Raises NotCommitted. Safe to cancel.
    """
    line = _NONE if settings.handler is None else line_of_handler(settings.handler)
    if line is None or await state.usable(lane) is not None:
        return
    name = _NONE if settings.handler is None else name_of_handler(settings.handler)
    before = await lane.read(lambda tx: state.read(tx, settings.scope, _LINE), budget_s=state.CALL_S)
    if (before or _NONE, await usual_handler(lane, settings) or _NONE) == (line, name):
        return

    async def work(transaction: Transaction) -> None:
        await state.write(transaction, settings.scope, _LINE, line)
        await state.write(transaction, settings.scope, _NAME, name)

    with suppress(NotCommitted, CommitUnconfirmed):  # a note must not keep a receiver from starting
        if before is None and (other := await twin(lane, settings, earlier_names)):
            await note_twin(lane, settings, other)
        if before == _NONE:
            await _note(lane, settings, Mistake(Kind.LEFT_OUT, line), settings.consumer_name)
        await lane.run(work, budget_s=state.CALL_S)


async def usual_handler(lane: Lane, settings: Settings) -> str | None:
    """Return the `name_of_handler` with which a receiver has last started. Raises NotCommitted. Safe to cancel."""
    return await if_migrated(lane.read(lambda tx: state.read(tx, settings.scope, _NAME), budget_s=state.CALL_S)) or None


class Twin(NamedTuple):
    """Another receiver on the same queue and database, whose handler is defined at the same line."""

    name: str
    line: str


async def twin(lane: Lane, settings: ConsumeSettings, earlier_names: Sequence[str]) -> Twin | None:
    """Find such a receiver. Raises NotCommitted. Safe to cancel."""
    if settings.handler is None or (line := line_of_handler(settings.handler)) is None:
        return None
    names = [settings.consumer_name, *earlier_names]
    found = await if_migrated(Rows(lane, settings.scope, state.CALL_S).fetch(_SAME_LINE, line=line, names=names))
    return Twin(found[0][0], line) if found else None


async def note_twin(lane: Lane, settings: ConsumeSettings, other: Twin) -> None:
    """Record it under both names: nobody watches one that is a typing mistake. Raises DatabaseError. Safe to cancel."""
    await _note(lane, settings, Mistake(Kind.SECOND_NAME, other.line), settings.consumer_name, other.name)


async def _note(lane: Lane, settings: ConsumeSettings, mistake: Mistake, *names: str) -> None:
    _log.error("handler mistake", reason=mistake.title, todo=mistake.advice)

    async def work(transaction: Transaction) -> None:
        values = {mistake: msgspec.json.encode([*mistake, ""]).decode()}
        for name in sorted(names):
            await _write(settings.scope | {"consumer_name": name}, values, transaction)

    await lane.run(work, budget_s=state.CALL_S)


async def recorded(lane: Lane | LanePool, settings: ConsumeSettings) -> list[Recorded]:
    """Return the mistakes that nobody has dismissed or accepted. Raises NotCommitted. Safe to cancel."""
    reading = Rows(lane, settings.scope, state.CALL_S).fetch(state.NAMED_LIKE, pattern=f"{_PREFIX}%", most=MOST)
    found = []
    for _, value, at in await if_migrated(reading) or ():
        try:
            kind, line, event_id = msgspec.json.decode(value, type=tuple[Kind, str, str])
        except msgspec.MsgspecError:
            continue  # a later version has written it
        if not (kind is Kind.OUTSIDE_WRITE and settings.mistakes.accept_outside_writes):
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
