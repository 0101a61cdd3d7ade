"""Remember which handler a receiver was started with, to detect two mistakes in the configuration.

Receivers with different names each get every result. So if two names have the same handler, it writes its rows twice
(SAME_HANDLER). And results that were stored while the handler was not configured lack its rows (LEFT_OUT).
`earlier_names` are the names that this receiver had before a rename, which do not count as other receivers.

A name whose subscription is closed gets no results, so sharing its handler is no mistake. It gets a note instead, with
which the check is repeated when it is reopened.
"""

from __future__ import annotations

from contextlib import suppress
from typing import TYPE_CHECKING, Final

import msgspec

from orbit.mysql.errors import CommitUnconfirmed, NotCommitted
from orbit.runtime.logs import get_logger
from orbit.sdk import OrbitError
from orbit.sdk.usercode.named import is_named
from receiver.core.handler.mistake_rows import write_mistakes
from receiver.core.handler.mistakes import Mistake, MistakeKind
from receiver.core.records import state
from receiver.core.records.access import RowReader
from receiver.core.setup.names import read_names
from receiver.core.setup.subscribe import list_closed_receivers

if TYPE_CHECKING:
    from collections.abc import Sequence

    from orbit.mysql.lane import Lane
    from orbit.mysql.transaction import Transaction
    from orbit.sdk import OrbitClient, Subscription
    from receiver.core.settings import ConsumeSettings, Settings

_HANDLER_KEY: Final = "configured_handler"
"""Names the row with the `handler_name` of the last start. Its value is empty after a start without a handler."""
_TAKEN_OVER_KEY: Final = "handler_taken_over"
"""Names the note of a closed name whose handler runs under another name. Its value is that one's `handler_name`."""

_log: Final = get_logger("receiver.observe.mistakes")  # users' filters know this name


async def record_configured_handler(
    client: OrbitClient, lane: Lane, settings: ConsumeSettings, earlier_names: Sequence[str]
) -> None:
    """Remember with which handler the receiver is configured, before events are stored.

    Record a mistake in two cases: a receiver name starts for the first time, or after it was reopened, while another
    name has the same handler, or a handler is set again after the receiver has run without one. Both can be intended,
    so they are not refused. Raises NotCommitted. Safe to cancel.
    """
    name, previous_name = settings.handler_name, await read_configured_handler(lane, settings)
    # `name` is empty without a handler. None means that no handler was ever recorded under this name, and "" that the
    # last start had none.
    must_compare = name and (previous_name is None or await _read_value(lane, settings, _TAKEN_OVER_KEY))
    has_changed = (previous_name or "") != name
    if not (must_compare or has_changed):
        return

    async def work(transaction: Transaction) -> None:
        # Another process may have written the row since it was read above. Its value then stays.
        if await state.read(transaction, settings.scope, _HANDLER_KEY, lock=True) == previous_name:
            await state.write(transaction, settings.scope, _HANDLER_KEY, name)

    with suppress(NotCommitted, CommitUnconfirmed):  # failing to record this must not keep a receiver from starting
        if must_compare:
            others = await find_receivers_with_same_handler(lane, settings, earlier_names)
            await record_same_handler(client, lane, settings, name, others)
        if previous_name == "":
            await record_configuration_mistake(lane, settings, MistakeKind.LEFT_OUT)
        if has_changed:
            await lane.run(work, budget_s=state.CALL_TIMEOUT_S)


async def check_reopened(client: OrbitClient, lane: Lane, settings: Settings, subscription: Subscription) -> None:
    """After subscribing, record a mistake if another name has taken over the handler of this name's last start.

    This compares the recorded names, because subscribing imports no handler. Raises DatabaseError. Safe to cancel.
    """
    their_name = await _read_value(lane, settings, _TAKEN_OVER_KEY)
    if their_name and (own_name := await read_configured_handler(lane, settings)):
        earlier_names = (await read_names(lane, settings.scope, subscription)).others
        handlers = await _read_other_handlers(lane, settings, earlier_names)
        if others := [other for other, name in handlers.items() if name in {own_name, their_name}]:
            await record_same_handler(client, lane, settings, own_name, others)


async def read_configured_handler(lane: Lane, settings: Settings) -> str | None:
    """Return the `handler_name` with which the receiver has last started. Raises NotCommitted. Safe to cancel."""
    return await _read_value(lane, settings, _HANDLER_KEY)


async def _read_value(lane: Lane, settings: Settings, key: str) -> str | None:
    return await lane.read(lambda tx: state.read(tx, settings.scope, key), budget_s=state.CALL_TIMEOUT_S)


async def find_receivers_with_same_handler(
    lane: Lane, settings: ConsumeSettings, earlier_names: Sequence[str]
) -> list[str]:
    """Return the other names that have had this handler here, also closed ones. Raises NotCommitted. Safe to cancel."""
    handlers = await _read_other_handlers(lane, settings, earlier_names)
    # One handler can have several import paths. So `is_named` looks up whether the other's path leads to our object.
    return [other for other, name in handlers.items() if is_named(settings.handler, name)]


async def _read_other_handlers(lane: Lane, settings: Settings, earlier_names: Sequence[str]) -> dict[str, str]:
    """Return the `handler_name` of each other receiver of this queue and database, the newest first."""
    names = [settings.consumer_name, *earlier_names]
    rows = RowReader(lane, settings.scope, state.CALL_TIMEOUT_S)
    return dict(await rows.fetch(state.OF_OTHER_RECEIVERS, name=_HANDLER_KEY, names=names))


async def record_same_handler(
    client: OrbitClient, lane: Lane, settings: Settings, handler_name: str, others: Sequence[str]
) -> None:
    """Record a mistake if one of the `others`, which have this handler too, may get results. Raises DatabaseError."""
    closed: set[str] = set()
    if others:
        with suppress(OrbitError):  # only Orbit's word makes a name count as closed
            closed = await list_closed_receivers(client) & set(others)
    if other := next((name for name in others if name not in closed), None):
        await _record_mistake(lane, settings, Mistake(MistakeKind.SAME_HANDLER, handler_name), other)
    notes = dict.fromkeys(closed, handler_name)
    if await _read_value(lane, settings, _TAKEN_OVER_KEY):
        notes[settings.consumer_name] = ""  # otherwise, each start would bring back a dismissed mistake

    async def work(transaction: Transaction) -> None:
        for name, value in sorted(notes.items()):
            await state.write(transaction, settings.scope | {"consumer_name": name}, _TAKEN_OVER_KEY, value)

    if notes:
        await lane.run(work, budget_s=state.CALL_TIMEOUT_S)


async def record_configuration_mistake(lane: Lane, settings: ConsumeSettings, kind: MistakeKind) -> None:
    """Log a mistake in the configuration, and record it under this receiver's name."""
    await _record_mistake(lane, settings, Mistake(kind, settings.handler_name))


async def _record_mistake(lane: Lane, settings: Settings, mistake: Mistake, *others: str) -> None:
    """The `others` get it too, because this receiver's name may be mistyped, and then nobody reads its status."""
    _log.error("handler mistake", reason=mistake.title, todo=mistake.advice)

    async def work(transaction: Transaction) -> None:
        values = {mistake: msgspec.json.encode([*mistake, ""]).decode()}
        for name in sorted((settings.consumer_name, *others)):
            await write_mistakes(settings.scope | {"consumer_name": name}, values, transaction)

    await lane.run(work, budget_s=state.CALL_TIMEOUT_S)
