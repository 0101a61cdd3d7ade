"""Senders under gevent, which all open their first connections at once."""

import pytest

from tests.support.receiver.fixtures.process import ReceiverProcess


@pytest.mark.long
async def test_more_greenlets_than_any_pool_has_room_for_all_commit(shop):
    command = ("--module", "tests.support.receiver.programs.gevent_senders")
    async with ReceiverProcess(*command, module="gevent.monkey", variables={"ORBIT_RECEIVER_DSN": shop.dsn}) as process:
        assert (await process.ended())[0] == 0, process.noise
    assert len(await shop.sql("SELECT 1 FROM receiver_outbox")) == 200
