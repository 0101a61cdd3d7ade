"""The subscription of an embedded Orbit can be closed too, and a restart does not undo that."""

import asyncio
import json
import os

import pytest

from tests.support.processes.forked import python
from tests.support.processes.waiting import eventually
from tests.support.receiver.apps import jobs
from tests.support.receiver.fixtures.commands import ran
from tests.support.receiver.fixtures.embedded import APP
from tests.support.receiver.fixtures.process import message


@pytest.mark.long
async def test_a_worker_ends_and_only_runs_again_after_subscribing(embedded):
    async def orbit(*words):
        process = await python("cmd/orbit", *words, "--json", env={"PATH": os.environ["PATH"], **embedded.variables})
        out, err = await asyncio.wait_for(process.communicate(), 60)
        assert process.returncode == 0, err
        return json.loads(out)

    async with embedded.working() as worker:
        await worker.logged(message("relay started"))
        subscription_id = (await orbit("sub", "list"))["subscription_id"]
        await orbit("sub", "pause", subscription_id)
        await embedded.commit(jobs.moody.statement(["ok"], key="given-up"))
        await eventually(lambda: embedded.sql("SELECT 1 FROM orbit_deliveries"))
        assert (await orbit("sub", "close", subscription_id, "--yes"))["given_up"] == 1
        assert (await worker.ended(60))[0] == 1

    await embedded.commit(jobs.moody.statement(["ok"], key="later"))
    refused, subscribed = await ran(f"work {APP}", "init --subscribe", variables=embedded.variables)
    assert (refused.code, "receiver init --subscribe" in str(refused), subscribed.code) == (1, True, 0), subscribed
    async with embedded.working():
        await eventually(embedded.notes, lambda notes: [key for key, _ in notes] == ["later"])
        discarded = "SELECT 1 FROM orbit_deliveries WHERE state = 'DISCARDED'"
        await eventually(lambda: embedded.sql(discarded), within_s=90)
