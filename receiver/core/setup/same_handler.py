"""Find out whether another receiver name on the same queue and database has this receiver's handler.

Receivers with different names each get every result, so one handler under two names writes its rows twice. The name
that had the handler first keeps it. Only a name that starts with another handler than last time is compared.

A name gets no results after a rename, or while its subscription is closed, so another name can take over its handler.
It then gets a note, with which it is compared again if it comes back.

A script's function is known by its file. A closure cannot be compared, because what it has captured is part of what it
does, and exists only in its process. Everything here is safe to cancel and to repeat.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final, NamedTuple

from orbit.sdk.usercode.named import is_in_file
from receiver.core.handler.function import is_handler_named
from receiver.core.records import state

if TYPE_CHECKING:
    from collections.abc import Collection, Sequence

    from orbit.mysql.statement import Parameter
    from orbit.mysql.transaction import Transaction
    from orbit.sdk import OrbitClient
    from receiver.core.settings import ConsumeSettings

HANDLER_KEY: Final = "configured_handler"
"""Names the row with the `handler_name` of the last start. Its value is empty after a start without a handler."""
_TAKEN_OVER_KEY: Final = "handler_taken_over"
"""Names the note of a retired name whose handler runs under another name. Its value is that one's `handler_name`."""
_LOCK_KEY: Final = "handlers_lock"


class Claim(NamedTuple):
    """The other names that have had a receiver's handler.

    `rivals` may get results, and `retired` ones do not. Both are empty for a receiver that has the handler already.
    """

    rivals: Sequence[str] = ()
    retired: Sequence[str] = ()
    is_recorded: bool = False
    """Whether `record` would change nothing."""


def is_same_handler(handler: object, handler_name: str) -> bool:
    """Whether the `handler_name` that any process has recorded is that of this handler."""
    return is_handler_named(handler, handler_name) or is_in_file(handler, handler_name)


async def lock(transaction: Transaction, settings: ConsumeSettings) -> None:
    """Make the starts of this queue's receivers wait, so that each finds the handler of the one before it."""
    await state.setdefault(transaction, settings.scope | {"consumer_name": state.SHARED_OWNER}, _LOCK_KEY, "")


async def examine(
    transaction: Transaction,
    client: OrbitClient,
    settings: ConsumeSettings,
    *,
    earlier_names: Sequence[str],
    renamed: Collection[str],
) -> Claim:
    """Compare the handler with those of the other names. Raises OrbitError.

    `earlier_names` are this receiver's, and `renamed` are the earlier names of all receivers.
    """
    own_names = [settings.consumer_name, *earlier_names]
    parameters: dict[str, Parameter] = {
        "owners": own_names,
        "queue_id": settings.scope["queue_id"],
        "names": [HANDLER_KEY, _TAKEN_OVER_KEY],
    }
    notes = {(name, key): value for name, key, value in await transaction.fetch(state.OF_OWNERS, parameters)}
    handlers = {
        name: notes.get((name, HANDLER_KEY), "") for name in own_names if not notes.get((name, _TAKEN_OVER_KEY))
    }
    if handlers.get(settings.consumer_name) == settings.handler_name:
        return Claim(is_recorded=True)
    if any(is_same_handler(settings.handler, handler_name) for handler_name in handlers.values()):
        return Claim()  # only the receiver's name or the handler's import path has changed
    others = await find_others(transaction, settings, earlier_names)
    # Only Orbit's word makes a name count as closed.
    retired = {*renamed, *await _list_closed(client)} if others else set()
    return Claim([name for name in others if name not in retired], [name for name in others if name in retired])


async def record(transaction: Transaction, settings: ConsumeSettings, claim: Claim) -> None:
    """Record the receiver's handler. Call `lock` and `examine` in the same transaction."""
    await state.write(transaction, settings.scope, HANDLER_KEY, settings.handler_name)
    if await state.read(transaction, settings.scope, _TAKEN_OVER_KEY):
        await state.write(transaction, settings.scope, _TAKEN_OVER_KEY, "")
    for name in claim.retired:
        await state.write(transaction, settings.scope | {"consumer_name": name}, _TAKEN_OVER_KEY, settings.handler_name)


async def find_others(transaction: Transaction, settings: ConsumeSettings, earlier_names: Sequence[str]) -> list[str]:
    """Return the other names whose last start had this handler, also retired ones. The newest comes first."""
    own_names = [settings.consumer_name, *earlier_names]
    parameters: dict[str, Parameter] = {"queue_id": settings.scope["queue_id"], "name": HANDLER_KEY, "names": own_names}
    rows = await transaction.fetch(state.OF_OTHER_RECEIVERS, parameters)
    # One handler can have several import paths, so look up whether the other's path leads to our object.
    return [name for name, handler_name in rows if is_same_handler(settings.handler, handler_name)]


async def _list_closed(client: OrbitClient) -> set[str]:
    """Return the names that are only bound to closed subscriptions. Another application's are not visible."""
    page = await client.list_subscriptions()
    bound = [(found.binding.name, found.closed) for found in page.subscriptions if found.binding]
    return {name for name, closed in bound if closed} - {name for name, closed in bound if not closed}
