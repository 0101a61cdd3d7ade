"""Pages read no more when the outbox has grown, and a flood hides nothing that needs a person."""

import pytest

from receiver.core.restore.lost_tasks import SPOT_CHECKS
from receiver.tracking.summary import MAX_UNFINISHED_READ
from tests.integration.receiver.core.commands.test_rows_examined import examined
from tests.support.database.admin import named_rows
from tests.support.processes.waiting import eventually
from tests.support.receiver.apps.failing_result_jobs import APP, book
from tests.support.receiver.celery_apps.failing_jobs import echo
from tests.support.receiver.fixtures.dashboard import desk  # noqa: F401 - a fixture

# ruff: noqa: F811 - the fixture


async def copy_row(desk, table, condition, numbers, **columns):
    """`columns` are SQL, in which `n` is the number of the copy."""
    (row,) = await named_rows(desk.dsn, f"SELECT * FROM {table} WHERE {condition}")
    await named_rows(
        desk.dsn,
        f"INSERT INTO {table} ({', '.join(row)}) SELECT {', '.join(columns.get(one, one) for one in row)}"
        f" FROM {table}, JSON_TABLE('{list(numbers)}', '$[*]' COLUMNS (n INT PATH '$')) AS copies WHERE {condition}",
    )


async def copy_first_task(desk, numbers, **columns):
    columns |= {"operation_key": "n", "created_at": "created_at - INTERVAL 1 HOUR"}
    later = "due_at + INTERVAL n MICROSECOND"
    await copy_row(desk, "receiver_outbox", "LENGTH(operation_key) = 32", numbers, due_at=later, **columns)


@pytest.mark.long
async def test_a_full_outbox_is_not_read(desk):
    await named_rows(desk.dsn, "ALTER TABLE receiver_outbox STATS_AUTO_RECALC = 0")
    await desk.send(echo.s(1))
    small, large = {}, {}
    for counts, numbers in ((small, range(1100)), (large, range(1100, 3000))):
        await copy_first_task(desk, numbers)
        for href in ("./", "list", "list?state=waiting", "list?state=failed"):
            async with examined(desk.dsn, counts, href, (" receiver_outbox",)):
                assert (await desk.open(href)).status == 200
    await named_rows(desk.dsn, "ALTER TABLE receiver_outbox STATS_AUTO_RECALC = DEFAULT")
    assert all(large[href] <= small[href] + 20 for href in small), (small, large)
    assert f"{MAX_UNFINISHED_READ}+ 1 h" in (await desk.open("./")).text, "the oldest rows tell the longest wait"


async def test_older_tasks_in_orbit_come_after_many_newer_ones_in_the_outbox(desk):
    async with desk.connect() as connections:
        for number in range(3):
            await connections.client.submit("shop.echo", 1, key=f"old{number}")
    await desk.send(**{f"new{number}": echo.s(1) for number in range(14)})
    assert [one[:3] for one in await desk.listed(limit=12)] == 14 * ["new"] + 3 * ["old"]


async def test_lost_tasks_are_found_in_a_backlog_without_asking_for_each(desk, api):
    async with desk.connect() as connections:
        kept = (await connections.client.submit("shop.echo", 1)).task_id
    await desk.send(echo.s(1))
    sent = {"state": "'submitted'", "chosen_queue_id": f"'{api.queue_id}'"}
    await copy_first_task(desk, range(1000), task_id=f"IF(n BETWEEN 300 AND 799, LPAD(n, 32, 'f'), '{kept}')", **sent)
    text = (await desk.open("./")).text
    found = int(text.partition("Submitted tasks are missing in Orbit: at least ")[2].split()[0])
    assert 0 < found <= SPOT_CHECKS


@pytest.mark.long
async def test_results_that_were_given_up_do_not_hide_an_older_one_that_fails(desk):
    async with desk.working(app=APP):
        for key in ("body", "final"):
            await desk.commit(book.statement(key, key=key))
            await desk.until(**{key: "failed"})
        await eventually(lambda: desk.task("final"), lambda one: one.facts.refusal is not None)
        await desk.press((await desk.open("task?id=final")).link("Cancel"))
        # Until Orbit has learnt of the discard too, that is a problem of its own.
        await eventually(lambda: desk.task("final"), lambda one: one.facts.run.delivery.state == "DISCARDED")
    others = {"delivery_id": "LPAD(n, 32, 'f')", "task_id": "LPAD(n, 32, 'e')"}
    await copy_row(desk, "receiver_quarantine", "discarded_at IS NOT NULL", range(250), **others)
    first = await desk.open("./")
    assert (first.title, bool(first.link("Retry shop.book"))) == ("1 task needs a person", True)
