"""Record what a consumer has done with events for which it has no lease; see `decide.recording`.

Each function raises ApiError and the errors of `LanePool.run`, and is safe to cancel and to repeat.
"""

from __future__ import annotations

from datetime import datetime, timedelta
from typing import TYPE_CHECKING, Any, Final

from msgspec import UNSET

from orbit.protocol.errors import InvalidValue
from orbit.protocol.events.delays import parse_cause
from orbit.protocol.http.permissions import Permission
from orbit.protocol.http.replay import RecordedEvents, RecordEvents
from orbit.protocol.http.tasks import DeliveryState
from orbit.protocol.json.values import new_id
from orbit.server.decide.delivery import OVER, Facts, Spent
from orbit.server.decide.gap import DISCARD
from orbit.server.decide.recording import Edit, edit_for
from orbit.server.records import deliveries
from orbit.server.records import recording as sql
from orbit.server.records.ledger import DELIVERY_COLUMNS, INSERT_RECORDED
from orbit.server.records.replay import HOLD_TASKS, VISIBLE_TASKS
from orbit.server.services import audit
from orbit.server.services.access import require
from orbit.server.services.events.replay import open_reader
from orbit.server.services.events.subscriptions import load, load_open
from orbit.server.wake import window_key

if TYPE_CHECKING:
    from orbit.mysql.transaction import Transaction
    from orbit.server.platform import Platform
    from orbit.server.records.subscriptions import SubscriptionRow
    from orbit.server.services.caller import Caller

HELD_LEASES: Final = 10
"""A delivery is held for so many leases. If a replay needs longer for a page, running consumers take part."""


async def record(platform: Platform, caller: Caller, subscription_id: str, request: RecordEvents) -> RecordedEvents:
    """Give the events' deliveries a state, and add those that are missing."""
    wanted = request.state
    if wanted not in {DeliveryState.PENDING, *OVER}:
        raise InvalidValue("state", "must be PENDING, ACKED or DISCARDED")
    if wanted is DeliveryState.DISCARDED:
        require(caller, Permission.EVENTS_MANAGE)
    cause = None if request.cause is UNSET else parse_cause(request.cause, "cause")
    if request.after_discard and wanted is not DeliveryState.ACKED:
        raise InvalidValue("after_discard", "is only allowed with the state ACKED")
    after_discard = bool(request.after_discard)
    cause = deliveries.cause_to_store(cause, discarded=after_discard)
    event_ids = list(dict.fromkeys(request.event_ids))

    async def work(tx: Transaction) -> RecordedEvents:
        lock_subscription = load_open if wanted is DeliveryState.PENDING else load
        subscription = await lock_subscription(tx, caller, subscription_id, lock=True)  # one such call at a time
        recorder = _Recorder(platform, tx, caller, subscription, wanted, cause=cause, after_discard=after_discard)
        numbers, without_delivery = await recorder.find(event_ids)
        delivery_ids = await recorder.change(numbers)
        delivery_ids |= recorder.add(without_delivery)
        await recorder.insert(event_ids)
        platform.wake.after(tx, [window_key(subscription_id)])
        return RecordedEvents(delivery_ids=delivery_ids)

    return await platform.write(work)


class _Recorder:
    """The steps of one transaction, in this order: `find`, `change`, `add` and `insert`."""

    def __init__(
        self,
        platform: Platform,
        tx: Transaction,
        caller: Caller,
        subscription: SubscriptionRow,
        wanted: DeliveryState,
        *,
        cause: str | None,
        after_discard: bool,
    ) -> None:
        self._platform, self._tx, self._caller = platform, tx, caller
        self._subscription = subscription
        self._wanted, self._cause, self._after_discard = wanted, cause, after_discard
        self._report = {"cause": cause, "discard_reported": after_discard if cause or after_discard else None}
        """What the consumer says about stored events. None leaves a column as it is."""
        self._to_insert: dict[str, dict[str, Any]] = {}

    async def find(self, event_ids: list[str]) -> tuple[dict[str, int], list[str]]:
        """Return the numbers of the events' deliveries, and the events that may get one. Their tasks are locked."""
        reader = await open_reader(self._platform, self._tx, self._caller, self._subscription.subscription_id)
        task_of: dict[str, str] = dict(await reader.fetch(VISIBLE_TASKS, event_ids=event_ids))
        held = set(await reader.fetch(HOLD_TASKS, task_ids=list(task_of.values()))) if task_of else set()
        if not (kept := [event_id for event_id, task_id in task_of.items() if (task_id,) in held]):
            return {}, []
        numbers: dict[str, int] = dict(await reader.fetch(sql.OF_EVENTS, event_ids=kept))
        return numbers, [event_id for event_id in kept if event_id not in numbers]

    async def change(self, numbers: dict[str, int]) -> dict[str, str]:
        """Change existing deliveries. Return their ids by their events."""
        if not numbers:
            return {}
        tx = self._tx
        rows = await tx.fetch(deliveries.LOCK, {"delivery_nos": list(numbers.values())})
        found: dict[str, Facts] = dict(map(deliveries.facts_of, rows))
        discarded = [facts.delivery_no for facts in found.values() if facts.state is DeliveryState.DISCARDED]
        missed = set(await tx.fetch(deliveries.MISSED_AMONG, {"delivery_nos": discarded}) if discarded else ())
        edited: dict[Edit, list[int]] = {edit: [] for edit in Edit}
        for delivery_id, facts in found.items():
            is_missed = (facts.delivery_no,) in missed
            edit = edit_for(facts, self._wanted, self._cause, after_discard=self._after_discard, is_missed=is_missed)
            edited[edit].append(facts.delivery_no)
            if edit is not Edit.KEEP:
                await self._audit_discard(delivery_id, facts.attempts)
        if (updated := edited[Edit.UPDATE]) and self._wanted is DeliveryState.ACKED:
            await tx.execute(sql.ACKNOWLEDGE, {"delivery_nos": updated, **self._report})
        elif updated:
            await tx.execute(deliveries.DISCARD, {"delivery_nos": updated})
        self._to_insert |= {row["event_id"]: row for row in await sql.take_out(tx, edited[Edit.RENUMBER])}
        id_of_number = {facts.delivery_no: delivery_id for delivery_id, facts in found.items()}
        return {event_id: id_of_number[number] for event_id, number in numbers.items() if number in id_of_number}

    def add(self, event_ids: list[str]) -> dict[str, str]:
        """Plan deliveries for events that have none. Return their ids by their events."""
        added = {event_id: new_id() for event_id in event_ids}
        for event_id, delivery_id in added.items():
            self._to_insert[event_id] = dict.fromkeys(DELIVERY_COLUMNS) | {
                "delivery_id": delivery_id,
                "subscription_id": self._subscription.subscription_id,
                "event_id": event_id,
                "attempts": 0,
                "attempt_budget": self._subscription.attempt_budget,
                "epoch": 0,
                "spent": Spent.NO.value,
                "discard_reported": False,
            }
        return added

    async def insert(self, event_ids: list[str]) -> None:
        """Insert the new and the renumbered deliveries in the order of these events, which later replays keep."""
        if rows := [self._to_insert[event_id] for event_id in event_ids if event_id in self._to_insert]:
            ((now,),) = await self._tx.fetch(deliveries.CLOCK)
            await self._tx.execute(INSERT_RECORDED.of([self._with_wanted_state(row, now) for row in rows]))
            for row in rows:
                await self._audit_discard(row["delivery_id"], row["attempts"])

    def _with_wanted_state(self, row: dict[str, Any], now: datetime) -> dict[str, Any]:
        # Checkpoints and replays rely on `created_at` following the numbers.
        row = row | {"state": self._wanted.value, "created_at": now, "updated_at": now}
        if self._wanted is DeliveryState.ACKED:
            return row | {"acked_at": now} | {name: said for name, said in self._report.items() if said is not None}
        if self._wanted is DeliveryState.DISCARDED:
            return row | {"discarded_at": now}
        return row | {
            "state": DeliveryState.LEASED.value,
            "held_epoch": row["epoch"],
            "spent": Spent.DELAYED_UNSTARTED.value,
            "consumer_id": None,
            "lease_until": now + timedelta(seconds=HELD_LEASES * self._platform.limits.delivery_lease_s),
            "attempt_budget": row["attempts"] + self._subscription.attempt_budget,
        }

    async def _audit_discard(self, delivery_id: str, attempts: int) -> None:
        if self._wanted is DeliveryState.DISCARDED:
            await audit.note(self._tx, self._caller, DISCARD, delivery_id, {"attempts": attempts})
