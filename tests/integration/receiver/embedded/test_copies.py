"""A copy of a database with an embedded Orbit runs none of the original's tasks, until an operator binds it."""

import asyncio

from tests.support.database.dump import dump, restore
from tests.support.processes.waiting import eventually
from tests.support.receiver.apps import jobs
from tests.support.receiver.fixtures.embedded import APP, Embedded, embedded  # noqa: F401


async def test_a_copy_only_works_after_it_is_bound(embedded, other_dsns, ran):  # noqa: F811
    async with embedded.working():
        pass
    await embedded.commit(jobs.mail.statement(key="waiting"))
    copy = Embedded(other_dsns.admin, other_dsns.admin)
    await copy.install()
    await asyncio.to_thread(lambda: restore(copy.admin, dump(embedded.admin)))

    refused = await ran.one("work", APP, variables=copy.variables)
    assert (refused.code, "is a copy of" in refused.said[-1]) == (1, True), refused
    assert not await copy.sql("SELECT 1 FROM orbit_tasks")

    assert (await ran.one("bind", variables=copy.variables | {"RECEIVER_HANDLER": APP})).code == 0
    for database in (copy, embedded):
        async with database.working():
            await eventually(database.notes)
