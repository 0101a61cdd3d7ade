"""Remember with which handler a receiver was last started, so that other starts and repairs can compare theirs.

`earlier_names` are the names that this receiver had before a rename.
"""

from __future__ import annotations

from contextlib import suppress
from functools import partial
from typing import TYPE_CHECKING

from orbit.mysql.errors import CommitUnconfirmed, NotCommitted
from receiver.core.records import state
from receiver.core.setup import same_handler
from receiver.core.setup.binding import claim_handler

if TYPE_CHECKING:
    from collections.abc import Sequence

    from orbit.mysql.lane import Lane
    from orbit.mysql.transaction import Transaction
    from orbit.sdk import OrbitClient
    from receiver.core.settings import ConsumeSettings, Settings


async def record_configured_handler(
    client: OrbitClient, lane: Lane, settings: ConsumeSettings, earlier_names: Sequence[str]
) -> None:
    """Remember with which handler the receiver is configured, before events are stored.

    With a handler, this raises the errors of `claim_handler`. Safe to cancel.
    """
    if settings.handler is not None:
        await claim_handler(client, lane, settings, earlier_names)
        return
    if not (previous_name := await read_configured_handler(lane, settings)):
        return

    async def forget(transaction: Transaction) -> None:
        # Another process may have written the row since it was read above. Its value then stays.
        if await state.read(transaction, settings.scope, same_handler.HANDLER_KEY, lock=True) == previous_name:
            await state.write(transaction, settings.scope, same_handler.HANDLER_KEY, "")

    with suppress(NotCommitted, CommitUnconfirmed):  # failing to record this must not keep a receiver from starting
        await lane.run(forget, budget_s=state.CALL_TIMEOUT_S)


async def read_configured_handler(lane: Lane, settings: Settings) -> str | None:
    """Return the `handler_name` with which the receiver has last started. Raises NotCommitted. Safe to cancel."""
    read = partial(state.read, scope=settings.scope, name=same_handler.HANDLER_KEY)
    return await lane.read(read, budget_s=state.CALL_TIMEOUT_S)


async def find_receivers_with_same_handler(
    lane: Lane, settings: ConsumeSettings, earlier_names: Sequence[str]
) -> list[str]:
    """Return the other names that have had this handler here, also closed ones. Raises NotCommitted. Safe to cancel."""
    find = partial(same_handler.find_others, settings=settings, earlier_names=earlier_names)
    return await lane.read(find, budget_s=state.CALL_TIMEOUT_S)
