"""What a resend does after `receiver prune --messages --key`."""

from functools import partial

import pytest

from receiver.records.outbox.states import RowState
from tests.integration.receiver.dashboard.test_arrivals import deliver, search
from tests.support.database.admin import sql
from tests.support.processes.waiting import eventually
from tests.support.receiver.apps.receipt_jobs import book, load, working
from tests.support.receiver.fixtures.dashboard import desk  # noqa: F401 - a fixture

# ruff: noqa: F811 - the fixture

pytestmark = pytest.mark.long


async def prune(desk, ran, key):
    (answer,) = await ran(f"prune --messages --source bank --key {key}", variables=desk.variables)
    assert (answer.code, answer.out) == (0, "removed_messages=1\n")


async def test_a_celery_task_runs_again_with_the_same_id(desk, ran):
    events = {"good": load.s("good"), "bad": load.s("bad", then="fail")}
    for key, signature in events.items():
        await deliver(desk, "bank", key, signature)
    async with working(desk):
        await desk.until(**{"bank:good": "succeeded", "bank:bad": "failed"})
    desk.broken.unlink()
    for key, signature in events.items():
        await prune(desk, ran, key)
        assert await deliver(desk, "bank", key, signature)
        for text in (key, f"bank:{key}"):
            assert 'class="state waiting"' in (await search(desk, text)).html
    async with working(desk):
        for key in events:
            await eventually(partial(search, desk, key), lambda page: 'class="state succeeded"' in page.html)
    assert await desk.notes() == ["bad", "bad", "good", "good"]


async def test_a_removed_task_runs_again(desk, ran):
    desk.variables["RECEIVER_RETENTION"] = "1s"
    await deliver(desk, "bank", "old", load.s("old", then="fail"))
    async with working(desk):
        await eventually(desk.notes, bool)
        await eventually(partial(search, desk, "old"), lambda page: "--key old" in page.text, within_s=90)
    del desk.variables["RECEIVER_RETENTION"]
    desk.broken.unlink()
    await prune(desk, ran, "old")
    assert await deliver(desk, "bank", "old", load.s("old", then="fail"))
    async with working(desk):
        await eventually(partial(search, desk, "old"), lambda page: 'class="state succeeded"' in page.html)
    assert await desk.notes() == ["old", "old"]


async def test_a_kept_app_task_is_not_sent_again(desk, ran):
    async def states():
        return await sql(desk.dsn, "SELECT state FROM receiver_outbox")

    await deliver(desk, "bank", "app")
    await desk.commit(book.statement("app", key="bank:app"))
    async with working(desk):
        await desk.until(**{"bank:app": "succeeded"})
        await eventually(states, lambda rows: rows == [(RowState.SUBMITTED,)])
    await prune(desk, ran, "app")
    assert await deliver(desk, "bank", "app")
    await desk.commit(book.statement("app", key="bank:app"))
    assert await states() == [(RowState.SUBMITTED,)]
    assert 'class="state succeeded"' in (await search(desk, "app")).html
