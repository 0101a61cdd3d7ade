"""A store that puts each event into one transaction with another event. Neither may affect the other."""

from __future__ import annotations

import itertools

from orbit.mysql.errors import DatabaseError
from receiver.inbox.groups import GroupedStore
from receiver.inbox.outcome import Applied
from tests.support.wire.events import an_event, an_id

STRANGER = "stranger"
"""The consumer name of the other event. The test bench does not show its rows."""


FIRST = Applied(applied=True, duplicate=False)


class InCompany(GroupedStore):
    """Applies each event in a group of two."""

    _numbers = itertools.count()

    async def apply_set(self, events, decided, **terms):
        number = next(self._numbers)
        other = an_event(
            number, event_id=an_id(number, kind="f"), task_id=an_id(number, kind="f"), queue_id=self._scope["queue_id"]
        )

        def both(positions, verdict):
            if len(events) in positions:
                # Only an error of the database may prevent it.
                assert verdict == FIRST or isinstance(verdict, DatabaseError)
                positions.remove(len(events))
            if positions:
                decided(positions, verdict)

        await super().apply_set([*events, other], both, **terms)

    def _note_unconfirmed(self, error, record):
        if record.event_id != record.task_id:
            super()._note_unconfirmed(error, record)

    async def _write(self, records, calls, transaction, *, compare):
        for record in records:
            if record.event_id == record.task_id:
                record.inbox["consumer_name"] = record.view["consumer_name"] = STRANGER
        return await super()._write(records, calls, transaction, compare=compare)
