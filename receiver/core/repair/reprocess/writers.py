"""Refuse a rebuild that would delete the rows of another receiver, whose results its function does not get."""

from __future__ import annotations

from functools import partial
from typing import TYPE_CHECKING

from receiver.core.records import event_sql, state
from receiver.core.repair import RepairRefused
from receiver.core.settings import is_import_name
from receiver.core.setup.names import read_names, read_recorded_names
from receiver.core.setup.same_handler import HANDLER_KEY, is_same_handler

if TYPE_CHECKING:
    from collections.abc import Mapping

    from orbit.mysql.lane import Lane
    from orbit.mysql.transaction import Transaction


async def require_current_name(lane: Lane, scope: Mapping[str, str]) -> None:
    """Refuse an earlier name of a receiver. Raises RepairRefused and NotCommitted. Safe to cancel."""
    for names in (await read_recorded_names(lane, scope["queue_id"])).values():
        if scope["consumer_name"] in names.others:
            raise RepairRefused(f"this receiver was renamed; set RECEIVER_NAME={names.current}")


async def require_only_writer(lane: Lane, scope: Mapping[str, str], function: object) -> None:
    """Refuse if another queue or name has results, and our handler or `function`. Raises like the above."""
    own_names = {scope["consumer_name"], *(await read_names(lane, scope, subscription=None)).others}
    if others := await lane.read(partial(_find_others, scope, own_names, function), budget_s=state.CALL_TIMEOUT_S):
        raise RepairRefused(
            f"the receiver {others[0]} has the same handler, and a rebuild would not bring its rows back. If it does"
            " not write these tables, add --only-this-receiver. Otherwise, correct the rows with --idempotent"
        )


async def _find_others(scope: Mapping[str, str], own_names: set[str], function: object, tx: Transaction) -> list[str]:
    own_handler, others = await state.read(tx, scope, HANDLER_KEY) or "", []
    for name, queue_id in await tx.fetch(state.ALL_RECEIVERS):
        if queue_id == scope["queue_id"] and name in own_names:
            continue
        other = {"consumer_name": name, "queue_id": queue_id}
        handler = await state.read(tx, other, HANDLER_KEY)
        is_same = handler and (_may_be_same(handler, own_handler) or is_same_handler(function, handler))
        if is_same and await tx.fetch(event_sql.ANY, other):
            others.append(f"{name} of the queue {queue_id}")
    return others


def _may_be_same(handler: str, own_handler: str) -> bool:
    """Without importable names, nothing shows that two handlers differ. One script can have two paths."""
    return handler == own_handler or not (is_import_name(handler) or is_import_name(own_handler))
