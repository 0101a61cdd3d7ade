"""A cancelled connect on an old uvloop closes no descriptor twice."""

from asyncio import to_thread
from dataclasses import replace

import pytest

from orbit.mysql.dsn import SSLMode, SSLOptions
from orbit.mysql.lane import Lane
from tests.support.database.lanes import PATIENT
from tests.support.old_uvloop import descriptor_after_cancelling

pytestmark = pytest.mark.lowest


@pytest.mark.parametrize("only_tls", [False, True])
async def test_a_cancelled_handover_keeps_no_descriptor(lane_db, only_tls):
    async def connect():
        async with Lane(replace(lane_db.dsn, ssl=SSLOptions(SSLMode.REQUIRED)), PATIENT) as lane:
            await lane.open()

    assert await to_thread(descriptor_after_cancelling, connect, only_tls=only_tls) == -1
