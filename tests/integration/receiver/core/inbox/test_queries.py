"""What people can look at, whatever the events contain."""

from __future__ import annotations

from typing import TYPE_CHECKING

import msgspec
import pytest

from receiver.core.records.queries import Queries
from tests.support.receiver.fixtures.database import NAME
from tests.support.wire.events import QUEUE, an_event, an_id

if TYPE_CHECKING:
    from tests.support.receiver.fixtures.database import ReceiverDatabase

pytestmark = pytest.mark.older_mysql


async def test_events_are_listed_also_if_a_number_is_too_large_for_mysql(receiver: ReceiverDatabase) -> None:
    store = receiver.store()
    await store.apply(an_event(1, task_id=an_id(1, kind="c"), result=msgspec.Raw(b"[1e400]")))
    await store.apply(an_event(2, task_id=an_id(2, kind="c"), result={"text": "hidden"}))
    queries = Queries(receiver.lane(), consumer_name=NAME, queue_id=QUEUE)
    events = await queries.events([an_id(1), an_id(2)])
    assert [an_id(number) in str(one.event) for number, one in enumerate(events, 1)] == [True, True]
    assert "hidden" not in str(events[1].event)
