"""The checker of `make chaos` finds the rows that a handler has lost or doubled in a real database."""

import asyncio

from receiver.core.handler.call import Handler
from receiver.core.inbox.unchecked import UncheckedStore
from tests.support.chaos import look, shop
from tests.support.chaos.checker import violations
from tests.support.chaos.history import History
from tests.support.wire.events import QUEUE, an_event, an_id


async def test_a_missing_a_doubled_and_a_stray_row_are_each_found(receiver, platform_dsn):
    right, missing, doubled, stray = (an_event(number, task_id=an_id(number, kind="c")) for number in range(4))

    async def careless(transaction, event):
        if event is not missing:
            await shop.on_result(transaction, event)
        if event is doubled:
            transaction.session.add_all(
                shop.Booking(event_id=one.event_id, task_id=event.task_id) for one in (doubled, stray)
            )

    await asyncio.to_thread(shop.create_tables, receiver.dsns.admin)
    store = UncheckedStore(receiver.lane(), consumer_name=look.NAME, queue_id=QUEUE, on_result=Handler(careless))
    for event in (right, missing, doubled):
        await store.apply(event)

    snapshot = await asyncio.to_thread(look.snapshot, receiver.dsns.admin, platform_dsn, an_id(0), shop=True)
    found = violations(History({}, [snapshot]))

    def blamed(invariant):
        return [one for one in (right, missing, doubled, stray) if one.event_id in str(found[invariant])]

    assert blamed("no_row_missing") == [missing]
    assert blamed("no_row_doubled") == [doubled, stray]
