"""Find events that are lost for good: a restore has removed them from the inbox, and Orbit has deleted them too.

No replay can recover them, so they are reported to the operator instead.

Orbit deletes old events, but keeps the ids of the newest acknowledged ones that it has deleted. A restore loses all
events after the time of its backup. So if it has lost any deleted event, it has also lost these newest ones, and it is
enough to look for them in the inbox.

Orbit replaces the ids that it keeps as it deletes more. So an event that was once found missing is recorded in
`receiver_state`, until it is stored or an operator dismisses it.
"""

from __future__ import annotations

from functools import partial
from typing import TYPE_CHECKING, Final

import msgspec

from orbit.protocol.json.values import parse_time
from receiver.core.records import state
from receiver.core.restore.deliveries import fetch_events
from receiver.core.restore.exemptions import read_exemptions
from receiver.core.setup.names import read_names

if TYPE_CHECKING:
    from collections.abc import Mapping, Sequence
    from datetime import datetime

    from orbit.mysql.lane import Lane
    from orbit.mysql.pool import LanePool
    from orbit.mysql.transaction import Transaction
    from orbit.sdk import OrbitClient

MAX_RECORDED_IDS: Final = 500
"""The record holds at most this many missing ids, and twice as many dismissed ones. One id suffices to report a loss.
"""


class _LossRecord(msgspec.Struct, frozen=True):
    missing: tuple[str, ...] = ()
    dismissed: tuple[str, ...] = ()


class PermanentLosses:
    """Finds the acknowledged events of one subscription that neither the inbox nor Orbit has.

    The methods raise OrbitError, NotCommitted and CommitUnconfirmed, and are safe to cancel and to repeat.
    """

    def __init__(
        self, client: OrbitClient, lanes: Lane | LanePool, scope: Mapping[str, str], subscription_id: str
    ) -> None:
        self._client = client
        self._lanes = lanes
        self._scope = scope
        self._subscription_id = subscription_id
        self._name = f"lost:{subscription_id}"

    async def find(self) -> list[str]:
        """Return the ids of lost events that Orbit has removed too. More may be lost than Orbit can name."""
        _, lost_for_good, _ = await self._compare()
        return lost_for_good

    async def record(self, missing: Sequence[str] = ()) -> list[str]:
        """Like `find`, but also record the ids in `receiver_state`.

        `missing` has lost events that Orbit still has. They are recorded too, in case Orbit removes them before a
        replay.
        """
        before, lost_for_good, replayable = await self._compare()
        await self._save(
            before,
            _LossRecord(
                tuple(dict.fromkeys([*lost_for_good, *replayable, *missing]))[:MAX_RECORDED_IDS], before.dismissed
            ),
        )
        return lost_for_good

    async def dismiss(self) -> list[str]:
        """Like `find`, but also record the events as dismissed, so that they are not reported again."""
        before, lost_for_good, replayable = await self._compare()
        await self._save(
            before, _LossRecord(tuple(replayable), (*lost_for_good, *before.dismissed)[: 2 * MAX_RECORDED_IDS])
        )
        return lost_for_good

    async def removed_until(self) -> str | None:
        """Ask Orbit for the time up to which it has deleted finished tasks, or None.

        The inbox cannot be compared with Orbit for their events.
        """
        # Asking for a task id that does not exist keeps the page empty.
        return (await self._client.list_replay(self._subscription_id, task_id="0" * 32)).removed_until or None

    async def _compare(self) -> tuple[_LossRecord, list[str], list[str]]:
        """Return the stored record, the lost events that Orbit has deleted, and the lost events that it still has."""
        record = await self._lanes.read(self._load, budget_s=state.CALL_TIMEOUT_S)
        removed = await self._client.list_removed(self._subscription_id)
        occurred_at_of: dict[str, datetime | None] = {
            entry.event_id: parse_time(entry.occurred_at, "occurred_at") for entry in removed.entries
        }
        acknowledged = set(occurred_at_of)
        # Events that were already recorded as missing get None for their time, so that their age never excuses them
        # below: a later prune must not hide a loss that is known.
        occurred_at_of |= dict.fromkeys(record.missing)
        if not occurred_at_of:
            return record, [], []
        names = await read_names(self._lanes, self._scope, await self._client.get_subscription(self._subscription_id))
        exemptions = await read_exemptions(self._lanes, self._scope, names.others, occurred_at_of)
        # A discard in this database can be older than the acknowledgement.
        exemptions = exemptions._replace(discarded=exemptions.discarded - acknowledged)
        absent = [
            event_id
            for event_id, occurred_at in occurred_at_of.items()
            if not exemptions.reason_for(event_id, occurred_at) and not exemptions.is_removed_by_retention(occurred_at)
        ]
        absent = [event_id for event_id in absent if event_id not in record.dismissed]
        replayable = {event.event_id async for event in fetch_events(self._client, self._subscription_id, absent)}
        return (
            record,
            [event_id for event_id in absent if event_id not in replayable],
            [event_id for event_id in absent if event_id in replayable],
        )

    async def _load(self, transaction: Transaction) -> _LossRecord:
        return msgspec.json.decode(await state.read(transaction, self._scope, self._name) or "{}", type=_LossRecord)

    async def _save(self, before: _LossRecord, record: _LossRecord) -> None:
        if record != before:
            await self._lanes.run(partial(self._write, before, record), budget_s=state.CALL_TIMEOUT_S)

    async def _write(self, before: _LossRecord, record: _LossRecord, transaction: Transaction) -> None:
        stored = await state.setdefault(transaction, self._scope, self._name, "{}")
        if msgspec.json.decode(stored, type=_LossRecord) == before:  # otherwise, another process has just changed it
            await state.write(transaction, self._scope, self._name, msgspec.json.encode(record).decode())
