"""A store that puts each event into one transaction with another event. Neither may affect the other."""

from __future__ import annotations

import itertools

from orbit.mysql.errors import NotCommitted
from receiver.core.inbox.outcome import Applied
from receiver.core.inbox.statements import NOT_NEWER
from receiver.core.inbox.unchecked import UncheckedStore
from tests.support.wire.events import an_event, an_id

STRANGER = "stranger"
"""The consumer name of the other event. `ReceiverDatabase` does not show its rows."""


FIRST = Applied(applied=True, duplicate=False)


class InCompany(UncheckedStore):
    """Applies each event in a group of two."""

    _numbers = itertools.count()

    async def apply_batch(self, events, deadline, calls):
        name = an_id(next(self._numbers), kind="f")
        other = an_event(event_id=name, task_id=name, queue_id=self.scope["queue_id"])
        try:
            *verdicts, others = await super().apply_batch([*events, other], deadline, calls)
        except NotCommitted as error:
            if error.errno != NOT_NEWER:
                raise
            # A key that a test has added refuses the two together. The queue would then store each alone.
            return await super().apply_batch(events, deadline, calls)
        assert others == FIRST
        return verdicts

    async def write(self, records, calls, transaction, *, compare):
        for record in records:
            if record.event_id == record.task_id:
                record.inbox["consumer_name"] = record.view["consumer_name"] = STRANGER
        return await super().write(records, calls, transaction, compare=compare)
