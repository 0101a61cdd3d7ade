"""Find events that were acknowledged and are not stored.

A checkpoint says that everything acknowledged before it is stored, so only what is new must be compared with Orbit. It
commits in the transaction that has seen those rows. If the database goes back, the checkpoint goes back with it.
"""

from __future__ import annotations

from functools import partial
from typing import TYPE_CHECKING, Final, TypeVar

import msgspec

from orbit.mysql.errors import NotCommitted
from orbit.mysql.statement import Statement
from orbit.protocol.http.acknowledged import Checkpoint
from orbit.sdk import HTTPError
from receiver.inbox import state
from receiver.loss.frozen import frozen
from receiver.upkeep.pruned import pruned_until

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable, Mapping

    from orbit.mysql.lane import Lane
    from orbit.mysql.pool import LanePool
    from orbit.mysql.transaction import Transaction
    from orbit.protocol.http.acknowledged import AcknowledgedPage
    from orbit.sdk import OrbitClient

T = TypeVar("T")

CALL_S: Final = 10.0

_NAMES: Final = ("event_ids", "consumer_name", "queue_id")
_JOINED: Final = (
    "FROM JSON_TABLE(%s, '$[*]' COLUMNS (id VARCHAR(32) CHARACTER SET utf8mb4 PATH '$')) AS given"
    " LEFT JOIN receiver_inbox FORCE INDEX (PRIMARY) ON consumer_name = %s AND queue_id = %s AND event_id = given.id"
)
_STORED: Final = Statement(f"SELECT COUNT(event_id), MAX(CONCAT(accepted_at, ' ', event_id)) {_JOINED}", _NAMES)
_MISSING: Final = Statement(f"SELECT given.id {_JOINED} WHERE event_id IS NULL", _NAMES)
_OF: Final = "WHERE consumer_name = %s AND queue_id = %s"
_DISCARDED: Final = Statement(
    f"SELECT event_id FROM receiver_quarantine {_OF} AND discarded_at IS NOT NULL AND event_id IN (%s)",  # noqa: S608 - constants
    ("consumer_name", "queue_id", "event_ids"),
)
_IN_VIEWS: Final = Statement(
    f"SELECT last_event_id FROM receiver_task_views {_OF} AND task_id IN (%s)",  # noqa: S608
    ("consumer_name", "queue_id", "task_ids"),
)
_NO_TABLE: Final = frozenset({1142, 1146})
"""The account may not use the table, or it does not exist."""


class NodeTooOld(Exception):
    """The node cannot list what was acknowledged."""


class _Checked(msgspec.Struct, frozen=True):
    """`newest` has time and id of the last row that was seen. It shows if the inbox went back without this value."""

    checkpoint: Checkpoint = Checkpoint()
    newest: str = ""


class _Moved(Exception):
    """The checkpoint has changed meanwhile: another receiver was faster, or the database went back."""


class LossCheck:
    """Compares the inbox with one subscription. Any number of processes can do so at once."""

    def __init__(
        self, client: OrbitClient, lanes: Lane | LanePool, scope: Mapping[str, str], subscription_id: str
    ) -> None:
        self._client = client
        self._lanes = lanes
        self._scope = scope
        self._subscription_id = subscription_id
        self._name = f"checked:{subscription_id}"

    async def missing(self, *, advance: bool = False) -> list[str]:
        """Return the missing events of the first page that has any.

        With `advance`, move the checkpoint, and leave all but one page of recent events to the next call.
        Raises NodeTooOld, OrbitError, NotCommitted and CommitUnconfirmed.
        Safe to cancel and to repeat.
        """
        while True:
            checked = await self._if_migrated(self._load) or _Checked()
            try:
                return await self._since(checked, advance=advance)
            except _Moved:
                continue

    async def unwanted(self, event_ids: list[str]) -> set[str]:
        """Return those of these events that a person has pruned or discarded. A replay leaves them out too."""
        if not event_ids:
            return set()
        rows = await self._if_migrated(lambda tx: tx.fetch(_DISCARDED, {**self._scope, "event_ids": event_ids}))
        found = {event_id for (event_id,) in rows or ()}
        if until := await self._if_migrated(partial(pruned_until, scope=self._scope)):
            async for event in frozen(self._client, self._subscription_id, event_ids):
                if event.occurred_at <= until:
                    found.add(event.event_id)
        return found

    async def in_views(self, event_ids: list[str]) -> bool:
        """Return whether a view has one of these events."""
        task_ids = [event.task_id async for event in frozen(self._client, self._subscription_id, event_ids)]
        if not task_ids:
            return False
        given = {**self._scope, "task_ids": task_ids}
        rows = await self._lanes.read(lambda tx: tx.fetch(_IN_VIEWS, given), budget_s=CALL_S)
        return not {event_id for (event_id,) in rows}.isdisjoint(event_ids)

    async def _if_migrated(self, work: Callable[[Transaction], Awaitable[T]]) -> T | None:
        try:
            return await self._lanes.read(work, budget_s=CALL_S)
        except NotCommitted as error:
            if error.errno not in _NO_TABLE:
                raise
            return None

    async def _since(self, checked: _Checked, *, advance: bool) -> list[str]:
        place = checked.checkpoint
        while True:
            page = await self._page(place)
            save = advance and place == checked.checkpoint and page.checkpoint != place
            missing, checked = await self._compare(checked, page, save=save)
            if unwanted := await self.unwanted(missing):
                page = msgspec.structs.replace(page, event_ids=[one for one in page.event_ids if one not in unwanted])
                missing, checked = await self._compare(checked, page, save=save)
            if missing or page.next is msgspec.UNSET or (advance and page.recent):
                return missing
            place = page.next

    async def _page(self, since: Checkpoint) -> AcknowledgedPage:
        try:
            return await self._client.list_acknowledged(self._subscription_id, since)
        except HTTPError as error:
            if error.status not in {404, 405}:
                raise
        await self._client.get_subscription(self._subscription_id)  # raises if this is what was not found
        raise NodeTooOld("Orbit's node is too old to list what was acknowledged")

    async def _compare(self, checked: _Checked, page: AcknowledgedPage, *, save: bool) -> tuple[list[str], _Checked]:
        async def work(tx: Transaction) -> tuple[list[str], _Checked]:
            given = self._given(page.event_ids)
            ((count, newest),) = await tx.fetch(_STORED, given)
            if save and await self._load(tx, lock=True) != checked:
                raise _Moved
            if count < len(page.event_ids):
                return [event_id for (event_id,) in await tx.fetch(_MISSING, given)], checked
            if not save:
                return [], checked
            moved = _Checked(page.checkpoint, max(checked.newest, newest or ""))
            await state.write(tx, self._scope, self._name, msgspec.json.encode(moved).decode())
            return [], moved

        if not page.event_ids and not save:
            return [], checked
        return await (self._lanes.run if save else self._lanes.read)(work, budget_s=CALL_S)

    async def _load(self, tx: Transaction, *, lock: bool = False) -> _Checked:
        try:
            checked = msgspec.json.decode(
                await state.read(tx, self._scope, self._name, lock=lock) or "{}", type=_Checked
            )
        except msgspec.DecodeError:
            return _Checked()
        return checked if await self._holds(tx, checked) else _Checked()

    async def _holds(self, tx: Transaction, checked: _Checked) -> bool:
        if not checked.newest:
            return True
        ((_, newest),) = await tx.fetch(_STORED, self._given([checked.newest.rpartition(" ")[2]]))
        return bool(newest == checked.newest)

    def _given(self, event_ids: list[str]) -> dict[str, str]:
        return {**self._scope, "event_ids": msgspec.json.encode(event_ids).decode()}
