"""Find events that the receiver has acknowledged to Orbit, but that are not in its inbox, as after a restore.

Orbit lists the ids of acknowledged events in pages, each with a new position. The stored position, the *checkpoint*,
says that everything acknowledged before it was found in the inbox. So each check only compares the events that were
acknowledged since. The checkpoint commits in the same transaction that has seen those rows. If the database is restored
to an earlier state, the checkpoint moves back with it, and the events are compared again.

Each page from Orbit has two positions. `next` asks for the following page. `checkpoint` is the one that may be stored.
It lags behind `next` if the page is `recent`: its deliveries are so new that others may still be committed between
them, so a later check must list them again.
"""

from __future__ import annotations

from contextlib import aclosing
from typing import TYPE_CHECKING, Final

import msgspec

from orbit.protocol.http.acknowledged import Checkpoint
from orbit.sdk import DeliveryState
from receiver.core.quarantine.rows import Quarantine
from receiver.core.records import event_sql, state
from receiver.core.records.quarantine import MAX_EVENTS
from receiver.core.restore.deliveries import events_in_orbit, fetch_events, find_retried, record_events
from receiver.core.restore.exemptions import read_exemptions
from receiver.core.restore.permanent_loss import PermanentLosses
from receiver.core.setup.names import read_names

if TYPE_CHECKING:
    from collections.abc import AsyncGenerator, Mapping

    from orbit.mysql.lane import Lane
    from orbit.mysql.pool import LanePool
    from orbit.mysql.transaction import Transaction
    from orbit.protocol.http.acknowledged import AcknowledgedPage
    from orbit.sdk import OrbitClient

CALL_S: Final = 10.0


class _Progress(msgspec.Struct, frozen=True):
    """The stored progress of the check.

    If somebody restores only the inbox, the checkpoint stays, and would vouch for rows that are gone. So `newest` names
    one inbox row as a witness, as "<time> <event id>". If that row is gone or has another time, the check starts from
    the beginning.

    The witness is the newest row of the last page that had any. Times are not compared across pages, because the
    database's clock can step back.
    """

    checkpoint: Checkpoint = Checkpoint()
    newest: str = ""


class _CheckpointMoved(Exception):
    """The checkpoint has changed meanwhile: another receiver was faster, or the database was restored."""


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
        self.permanent_losses = PermanentLosses(client, lanes, scope, subscription_id)
        self.went_back = False
        """Whether the last call of `find_missing` found the stored checkpoint moved back, as after a restore."""
        self.found_all = False
        """Whether the last call of `find_missing` has compared up to the last page, and has found nothing missing."""
        self._last_position = 0
        """The delivery number (`after`) of the checkpoint that this object has last read or written."""

    async def find_missing(self, *, advance: bool = False) -> list[str]:
        """Return the missing events of the first page that has any.

        Without `advance`, this only reads. With it, the checkpoint of each complete page is stored, and the call ends
        after the first `recent` page, because the checkpoint cannot move past that yet. A later call compares the rest.

        Raises OrbitError, NotCommitted and CommitUnconfirmed. Safe to cancel and to repeat.
        """
        while True:
            progress = await self._lanes.read(self._load_progress, budget_s=CALL_S)
            self.went_back = progress.checkpoint.after < self._last_position
            self._last_position = progress.checkpoint.after
            try:
                return await self._find_missing_since(progress, advance=advance)
            except _CheckpointMoved:
                continue

    async def awaits_replay(self) -> bool:
        """Return whether any missing event has yet to be tried. One in the quarantine has failed, and holds none up.

        Raises OrbitError and NotCommitted. Safe to cancel.
        """
        # The quarantine can exceed MAX_EVENTS a little.
        refused = {entry.event_id for entry in await Quarantine(self._lanes, **self._scope).list_open(2 * MAX_EVENTS)}
        async with aclosing(self._missing_by_page()) as pages:
            async for missing in pages:
                if not refused.issuperset(missing):
                    return True
        return False

    async def give_up_missing(self) -> int:
        """Have all missing events discarded in Orbit, so that no check or replay looks for them. Return their number.

        The caller must check the binding and the fence. Raises what `find_missing` does. Safe to cancel and to repeat.
        """
        count = 0
        async for missing in self._missing_by_page():
            count += len(await record_events(self._client, self._subscription_id, missing, DeliveryState.DISCARDED))
        await self.permanent_losses.dismiss()  # those that were recorded as missing can now no longer be fetched
        return count

    async def _missing_by_page(self) -> AsyncGenerator[list[str]]:
        """Yield the missing events of each page after the stored checkpoint. This only reads."""
        progress = await self._lanes.read(self._load_progress, budget_s=CALL_S)
        checkpoint = progress.checkpoint
        while True:
            page = await self._client.list_acknowledged(self._subscription_id, checkpoint)
            absent, _ = await self._compare_page(progress, page, save=False)
            exempt = await self.find_exempt(absent)
            yield [event_id for event_id in absent if event_id not in exempt]
            if page.next is msgspec.UNSET:
                return
            checkpoint = page.next

    async def find_exempt(self, event_ids: list[str]) -> set[str]:
        """Return those of these events that are not lost, although the inbox lacks them under this receiver's name."""
        if not event_ids:
            return set()
        names = await read_names(self._lanes, self._scope, await self._client.get_subscription(self._subscription_id))
        exemptions = await read_exemptions(self._lanes, self._scope, names.others, event_ids)
        lost = await find_retried(self._client, self._subscription_id, exemptions.discarded)
        event_ids = [event_id for event_id in event_ids if event_id not in lost]
        exempt = exemptions.stored | (exemptions.discarded - lost)
        # Only Orbit still knows the time of an absent event, which tells whether it was pruned.
        rest = [event_id for event_id in event_ids if event_id not in exempt] if exemptions.pruned_until else []
        async for event in fetch_events(self._client, self._subscription_id, rest):
            if exemptions.reason_for(event.event_id, event.occurred_at):
                exempt.add(event.event_id)
        if exemptions.removed_until and (rest := [event_id for event_id in event_ids if event_id not in exempt]):
            # Retention is at work on this database. If Orbit has just listed an event but does not have it any more,
            # retention has meanwhile deleted it on both sides. Should it have been lost before that, `permanent_losses`
            # finds it.
            exempt |= set(rest) - await events_in_orbit(self._client, self._subscription_id, rest)
        return exempt

    async def _find_missing_since(self, progress: _Progress, *, advance: bool) -> list[str]:
        checkpoint = progress.checkpoint
        while True:
            page = await self._client.list_acknowledged(self._subscription_id, checkpoint)
            # The page's checkpoint may only be stored if the page continues from the stored one, and moves it forward.
            save = advance and checkpoint == progress.checkpoint and page.checkpoint != checkpoint
            missing, progress = await self._compare_page(progress, page, save=save)
            # Compare the page again without the exempt events, so that they do not hold the checkpoint back.
            if exempt := await self.find_exempt(missing):
                page = msgspec.structs.replace(
                    page, event_ids=[event_id for event_id in page.event_ids if event_id not in exempt]
                )
                missing, progress = await self._compare_page(progress, page, save=save)
            if missing or page.next is msgspec.UNSET or (advance and page.recent):
                self.found_all = not missing and page.next is msgspec.UNSET
                return missing
            checkpoint = page.next

    async def _compare_page(
        self, progress: _Progress, page: AcknowledgedPage, *, save: bool
    ) -> tuple[list[str], _Progress]:
        """Return the events of the page that the inbox lacks, and the progress.

        With `save`, store the page's checkpoint if none is missing.
        """

        async def work(tx: Transaction) -> tuple[list[str], _Progress]:
            missing, newest = await self._find_absent(tx, page.event_ids)
            if save and await self._load_progress(tx, lock=True) != progress:
                raise _CheckpointMoved
            if missing:
                return missing, progress
            if not save:
                return [], progress
            moved = _Progress(page.checkpoint, newest or progress.newest)
            await state.write(tx, self._scope, self._name, msgspec.json.encode(moved).decode())
            self._last_position = moved.checkpoint.after
            return [], moved

        if not page.event_ids and not save:
            return [], progress
        return await (self._lanes.run if save else self._lanes.read)(work, budget_s=CALL_S)

    async def _load_progress(self, tx: Transaction, *, lock: bool = False) -> _Progress:
        try:
            progress = msgspec.json.decode(
                await state.read(tx, self._scope, self._name, lock=lock) or "{}", type=_Progress
            )
        except msgspec.DecodeError:
            return _Progress()
        if not progress.newest:
            return progress
        _, newest = await self._find_absent(tx, [progress.newest.rpartition(" ")[2]])
        return progress if newest == progress.newest else _Progress()

    async def _find_absent(self, tx: Transaction, event_ids: list[str]) -> tuple[list[str], str]:
        """Return the ids that are not in the inbox, and the time and id of the newest row that was seen."""
        if not event_ids:
            return [], ""
        # Ids begin with their time, so the range from the lowest to the highest has few others, and scanning it costs a
        # third of looking each id up. The scan stops after `most` rows, in case it does have many others.
        between: dict[str, str | int] = {"first": min(event_ids), "last": max(event_ids), "most": 2 * len(event_ids)}
        ((stored_ids, newest),) = await tx.fetch(event_sql.SEEN_BETWEEN, {**self._scope, **between})
        if absent := set(event_ids).difference((stored_ids or "").split(",")):
            ((stored_ids, newest_of_rest),) = await tx.fetch(
                event_sql.SEEN_AMONG, {**self._scope, "event_ids": sorted(absent)}
            )
            absent.difference_update((stored_ids or "").split(","))
            newest = max(newest or "", newest_of_rest or "")
        return [event_id for event_id in event_ids if event_id in absent] if absent else [], newest or ""
