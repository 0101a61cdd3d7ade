"""Store a handler's mistakes in the table `receiver_state`, where they outlive the process until they are dismissed.

`receiver.core.handler.mistakes` says what a mistake is.

This module also remembers which handler a receiver was started with, to detect two mistakes in the configuration.

Receivers with different names each get every result. So if two names have the same handler, it writes its rows twice
(SAME_HANDLER). And results that were stored while the handler was not configured lack its rows (LEFT_OUT).
`earlier_names` are the names that this receiver had before a rename, which do not count as other receivers.
"""

from __future__ import annotations

import asyncio
from contextlib import suppress
from functools import partial
from hashlib import sha256
from typing import TYPE_CHECKING, Final, NamedTuple

import msgspec

from orbit.mysql.errors import CommitUnconfirmed, NotCommitted
from orbit.runtime.logs import get_logger
from orbit.runtime.progress import idle, watched
from orbit.sdk.usercode.named import is_named
from receiver.core.handler.mistakes import ACCEPTABLE_KINDS, Mistake, MistakeKind
from receiver.core.records import state
from receiver.core.records.access import RowReader, if_migrated

if TYPE_CHECKING:
    from collections.abc import Mapping, Sequence
    from datetime import datetime
    from typing import Never

    from orbit.mysql.lane import Lane
    from orbit.mysql.pool import LanePool
    from orbit.mysql.transaction import Transaction
    from receiver.core.handler.mistakes import Mistakes
    from receiver.core.settings import ConsumeSettings, Settings

MAX_SHOWN: Final = 20
"""At most this many mistakes are shown. Further ones appear when these are dismissed."""
WRITE_INTERVAL_S: Final = 1.0
"""A handler can make a mistake for every event, so mistakes are written at most this often."""

_MISTAKE_KEY_PREFIX: Final = "mistake:"
_HANDLER_KEY: Final = "configured_handler"
"""Names the row with the `handler_name` of the last start. Its value is empty after a start without a handler."""

_log: Final = get_logger("receiver.observe.mistakes")  # users' filters know this name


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
            await lanes.run(partial(_write_mistakes, scope, values), budget_s=state.CALL_TIMEOUT_S)
            unwritten.clear()
        except (NotCommitted, CommitUnconfirmed) as error:
            if isinstance(error, NotCommitted) and not error.kind.is_transient:
                # Trying again would not help. The mistakes are in the log, and the receiver has warned at its start
                # that the table cannot be used.
                unwritten.clear()
        await asyncio.sleep(WRITE_INTERVAL_S)


async def record_configured_handler(lane: Lane, settings: ConsumeSettings, earlier_names: Sequence[str]) -> None:
    """Remember with which handler the receiver is configured, before events are stored.

    Record a mistake in two cases: a receiver name starts for the first time while another name has the same handler, or
    a handler is set again after the receiver has run without one. Both can be intended, so they are not refused. Raises
    NotCommitted. Safe to cancel.
    """
    name, previous_name = settings.handler_name, await read_configured_handler(lane, settings)
    # `name` is empty without a handler.
    if (previous_name or "") == name or await state.why_unusable(lane) is not None:
        return

    async def work(transaction: Transaction) -> None:
        # Another process may have written the row since it was read above. Its value then stays.
        if await state.read(transaction, settings.scope, _HANDLER_KEY, lock=True) == previous_name:
            await state.write(transaction, settings.scope, _HANDLER_KEY, name)

    with suppress(NotCommitted, CommitUnconfirmed):  # failing to record this must not keep a receiver from starting
        # None means that no handler was ever recorded under this name, and "" that the last start had none.
        if previous_name is None and (other := await find_receiver_with_same_handler(lane, settings, earlier_names)):
            await record_configuration_mistake(lane, settings, MistakeKind.SAME_HANDLER, other)
        if previous_name == "":
            await record_configuration_mistake(lane, settings, MistakeKind.LEFT_OUT)
        await lane.run(work, budget_s=state.CALL_TIMEOUT_S)


async def read_configured_handler(lane: Lane, settings: Settings) -> str | None:
    """Return the `handler_name` with which the receiver has last started. Raises NotCommitted. Safe to cancel."""
    return await if_migrated(
        lane.read(lambda tx: state.read(tx, settings.scope, _HANDLER_KEY), budget_s=state.CALL_TIMEOUT_S)
    )


async def find_receiver_with_same_handler(
    lane: Lane, settings: ConsumeSettings, earlier_names: Sequence[str]
) -> str | None:
    """Return another receiver of this queue and database with the same handler. Raises NotCommitted. Safe to cancel."""
    names = [settings.consumer_name, *earlier_names]
    rows = RowReader(lane, settings.scope, state.CALL_TIMEOUT_S)
    other_receivers = await rows.fetch_if_migrated(state.OF_OTHER_RECEIVERS, name=_HANDLER_KEY, names=names)
    # One handler can have several import paths. So `is_named` looks up whether the other's path leads to our object.
    return next((other for other, name in other_receivers if is_named(settings.handler, name)), None)


async def record_configuration_mistake(lane: Lane, settings: ConsumeSettings, kind: MistakeKind, *others: str) -> None:
    """Log a mistake in the configuration, and record it under this receiver's name and the names in `others`.

    The other names get it too, because this receiver's name may be mistyped, and then nobody reads its status.
    """
    mistake = Mistake(kind, settings.handler_name)
    _log.error("handler mistake", reason=mistake.title, todo=mistake.advice)

    async def work(transaction: Transaction) -> None:
        values = {mistake: msgspec.json.encode([*mistake, ""]).decode()}
        for name in sorted((settings.consumer_name, *others)):
            await _write_mistakes(settings.scope | {"consumer_name": name}, values, transaction)

    await lane.run(work, budget_s=state.CALL_TIMEOUT_S)


async def read_mistakes(lane: Lane | LanePool, settings: ConsumeSettings) -> list[RecordedMistake]:
    """Return the mistakes that nobody has dismissed or accepted. Raises NotCommitted. Safe to cancel."""
    mistakes = []
    for row in await state.read_with_prefix(lane, settings.scope, _MISTAKE_KEY_PREFIX, MAX_SHOWN):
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
            partial(_write_mistakes, settings.scope, {recorded.mistake: "" for recorded in mistakes}),
            budget_s=state.CALL_TIMEOUT_S,
        )
    return mistakes


async def _write_mistakes(scope: Mapping[str, str], values: Mapping[Mistake, str], transaction: Transaction) -> None:
    """Write one row for each mistake. An empty value marks it as dismissed."""
    for mistake, value in sorted(values.items()):
        name = f"{_MISTAKE_KEY_PREFIX}{mistake.kind}:{sha256(mistake.line.encode()).hexdigest()}"
        await state.write(transaction, scope, name, value)
