"""A store without the checks for a restore, a rename or pruning. `.importlinter` lists who may use it.

It is for events that are made up, and so are no result that the user's tables could lose or get twice.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

from receiver.core.inbox.store import Store

if TYPE_CHECKING:
    from collections.abc import Mapping, Sequence

    from orbit.mysql.lane import Lane
    from orbit.mysql.pool import LanePool
    from orbit.mysql.transaction import Answer, BoundStatement, Transaction
    from orbit.protocol.events.event import Event


class _AdmitAll:
    def begin(self, transaction: Transaction, events: Sequence[Event]) -> Sequence[BoundStatement]:
        return ()

    def judge(self, answers: Sequence[Answer], events: Sequence[Event]) -> Mapping[str, Exception]:
        return {}


class UncheckedStore(Store):
    def __init__(self, lane: Lane | LanePool, **for_store: Any) -> None:
        super().__init__(lane, admit=_AdmitAll(), **for_store)
