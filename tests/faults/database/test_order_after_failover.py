"""A receiver runs on while its MySQL comes back as another run of the server, with or without the last results."""

import asyncio
import signal

import pytest

from receiver.core.setup.install import init
from tests.faults.database.test_start_after_restore import CONSUMING, HOLDING, Parcel
from tests.support.database import admin
from tests.support.database.dump import dump, restore
from tests.support.database.servers import new_receiver
from tests.support.receiver.fixtures.process import cancelled_task
from tests.support.receiver.fixtures.restores import probing_consumer


@pytest.mark.parametrize("loses", [True, pytest.param(False, marks=pytest.mark.long)])
async def test_no_result_overtakes_one_that_a_failover_has_lost(variables, results, api, own_mysql, loses):
    accounts = await new_receiver(own_mysql)
    await init(accounts.init)
    await admin.sql(accounts.admin, "CREATE TABLE steps (id SERIAL, task_id CHAR(32) NOT NULL)")
    parcel = Parcel(accounts.admin, variables | {"ORBIT_RECEIVER_DSN": accounts.run.render()}, results)
    async with probing_consumer(parcel.variables) as process:
        await process.logged(CONSUMING)
        tasks = await results(1)
        replica = await asyncio.to_thread(dump, accounts.admin)
        tasks += await results(1)

        process.send(signal.SIGSTOP)  # so that it cannot see the server before that has gone back
        await asyncio.to_thread(own_mysql.control.kill)
        await asyncio.to_thread(own_mysql.control.start)
        if loses:
            await asyncio.to_thread(restore, accounts.admin, replica)
        tasks.append(await cancelled_task(api))
        process.send(signal.SIGCONT)

        if loses:
            await parcel.follow((await process.logged(HOLDING))[0]["reason"], "replay --missing")
        await results(0)
    assert await parcel.steps() == tasks
