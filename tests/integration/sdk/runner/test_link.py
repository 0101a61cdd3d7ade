"""A runner whose platform is away behind a proxy that answers in its place."""

from __future__ import annotations

import pytest

from orbit.protocol.errors import ErrorCode
from orbit.sdk import HTTPError, WorkerRunner
from tests.support.sdk.consuming import at_once
from tests.support.sdk.runners import leftovers, quick, running
from tests.support.wire.fake_peer import page_answer
from tests.support.wire.fake_workers import FakeWorkers

FOREIGN = [200, 204, 302, 400, 401, 403, 404, 426, 502]


async def test_what_answers_in_orbits_place_ends_no_runner() -> None:
    runner = WorkerRunner(timing=at_once())
    runner.handler("text.normalize", version="v1", payload_version="v1")(lambda payload: payload)
    async with FakeWorkers() as orbit, orbit.client() as client:
        for status in FOREIGN:
            orbit.refuse_upgrades.extend([page_answer(status), (status, None)])
        async with running(runner, client):
            await orbit.until(lambda: orbit.saw("worker.capacity") != [])
        assert orbit.dials == 2 * len(FOREIGN) + 1


async def test_orbits_own_refusal_ends_the_runner() -> None:
    runner = quick()
    runner.handler("text.normalize", version="v1", payload_version="v1")(lambda payload: payload)
    async with FakeWorkers() as orbit, orbit.client() as client:
        orbit.refuse_upgrades.extend([page_answer(401), (401, ErrorCode.UNAUTHENTICATED)])
        with pytest.raises(HTTPError) as caught:
            await runner.run(client)
        assert (caught.value.code, orbit.dials) == ("UNAUTHENTICATED", 2)
    assert leftovers() == []
