"""With an embedded Orbit, a key outlives its task, and a dump shows neither that key nor the payload."""

import asyncio
import os
import subprocess
import sys

import pytest

from tests.integration.receiver.embedded.test_retention import CELERY, MODULE, load  # noqa: F401 - a fixture
from tests.support.checkout import ROOT
from tests.support.database.dump import dump
from tests.support.processes.waiting import eventually
from tests.support.receiver.apps import jobs
from tests.support.receiver.fixtures.commands import ran
from tests.support.receiver.fixtures.manual_examples import engine_of
from tests.support.receiver.fixtures.process import message

KEY, ADDRESS = "order-of-ann.lee", "ann.lee@example.test"


async def test_by_default_a_key_that_comes_again_after_eight_days_does_not_run(embedded):
    order = jobs.moody.statement(["ok", ADDRESS], key=KEY)

    async def copies():
        """The tables whose rows have the key or the payload, also in hexadecimal. `notes` is the application's."""
        tables = await asyncio.to_thread(dump, embedded.admin)
        forms = ("ann.lee", b"ann.lee".hex())
        return {name for name, rows in tables.items() if any(form in repr(rows).lower() for form in forms)} - {"notes"}

    def read_result():
        with engine_of(embedded.dsn).connect() as connection:
            return jobs.moody.result(KEY, connection)

    await embedded.commit(order)
    async with embedded.working():
        await eventually(lambda: embedded.sql("SELECT 1 FROM orbit_deliveries WHERE state = 'ACKED'"))
    assert await copies() >= {"orbit_tasks", "orbit_operations", "receiver_outbox"}
    for table, column in (
        ("orbit_tasks", "updated_at"),
        ("orbit_deliveries", "updated_at"),
        ("orbit_events", "occurred_at"),
        ("receiver_task_views", "updated_at"),
        ("receiver_inbox", "accepted_at"),
    ):
        await embedded.sql(f"UPDATE {table} SET {column} = {column} - INTERVAL 8 DAY")
    await embedded.sql("DELETE FROM receiver_state WHERE name = 'retention_position'")  # it has not aged

    async with embedded.working() as worker:
        await worker.logged(message("old tasks removed"))
        assert await copies() == set()
        await embedded.commit(order)
        await eventually(lambda: embedded.sql("SELECT 1 FROM receiver_outbox WHERE state <> 'waiting'"))
        assert await embedded.sql("SELECT 1 FROM orbit_tasks") == []
        assert (await asyncio.to_thread(read_result)).state == "REMOVED"

        (forgotten,) = await ran(f"prune --keys --key {KEY}", variables=embedded.variables)
        assert forgotten.out == "removed_keys=1\n", forgotten
        await embedded.commit(order)
        await eventually(embedded.notes, lambda notes: len(notes) == 2)


@pytest.mark.long
@pytest.mark.usefixtures("load")
async def test_a_retried_failure_does_not_repeat_an_errback_that_is_removed(embedded):
    forgetful = sys.modules[MODULE]
    failing = forgetful.fail.s("no").set(task_id="first").on_error(forgetful.echo.si("refund"))
    retry = [sys.executable, ROOT / "cmd" / "orbit", "task", "retry", "first"]
    variables = {"PATH": os.environ["PATH"], **embedded.variables}
    errback = "SELECT state FROM receiver_outbox WHERE handler = 'forgetful.echo' AND state <> 'waiting'"

    async with embedded.working(app=CELERY, RECEIVER_RETENTION="1s,failed=1h") as worker:
        await asyncio.to_thread(failing.delay)
        await worker.logged(message("old tasks removed"))
        await eventually(lambda: embedded.sql(errback), lambda rows: not rows)
        await asyncio.to_thread(subprocess.run, retry, env=variables, check=True, capture_output=True)

        assert await eventually(lambda: embedded.sql(errback)) == [{"state": "discarded"}]
        (status,) = await ran("status", variables=embedded.variables)
        assert status.code == 0, status
