"""Orbit learns what an operator's repair has stored or given up, so that a restore cannot undo it unnoticed."""
# ruff: noqa: F811 - the imported fixture is an argument

import asyncio

import pytest

from tests.integration.receiver.core.commands.test_failures import shop  # noqa: F401 - a fixture
from tests.support.database.admin import named_rows
from tests.support.database.dump import dump, restore
from tests.support.processes.waiting import eventually

NO_ORBIT = {"ORBIT_URL": "http://127.0.0.1:1"}


async def state_in_orbit(shop):
    (row,) = (await shop.deliveries()).values()
    return row["state"]


async def succeeds(shop, command, variables=None):
    answer = await shop.run(command, variables)
    assert answer.code == 0, answer
    return answer


async def back_up(shop):
    return await asyncio.to_thread(dump, shop.tables.dsns.admin)


async def load(shop, backup):
    await asyncio.to_thread(restore, shop.tables.dsns.admin, backup)


@pytest.fixture
async def failed(shop):
    """The ids of the task and the delivery of a result that has failed."""
    ((task_id, delivery_id),) = (await shop.fail("order-1")).items()
    return task_id, delivery_id


@pytest.mark.parametrize("is_told", [pytest.param(True, marks=pytest.mark.medium), False])
async def test_a_discard_in_a_backup_does_not_excuse_its_retry(shop, failed, is_told):
    task_id, delivery_id = failed
    await succeeds(shop, f"quarantine discard {delivery_id}", shop.variables if is_told else shop.narrow)
    await shop.tables.sql("DELETE FROM broken")
    backup = await back_up(shop)
    await succeeds(shop, f"quarantine retry {delivery_id} --include-discarded", shop.narrow)
    await succeeds(shop, "verify --platform")

    await load(shop, backup)

    (problem,) = (await shop.status())["problems"]
    await shop.follow(problem)
    assert (await shop.orders(), (await shop.status())["problems"]) == ({task_id: 1}, [])


@pytest.mark.long
async def test_a_lost_retry_that_fails_again_waits_for_an_operator(shop, failed):
    _, delivery_id = failed
    await succeeds(shop, f"quarantine discard {delivery_id}")
    backup = await back_up(shop)
    await shop.tables.sql("DELETE FROM broken")
    await succeeds(shop, f"quarantine retry {delivery_id} --include-discarded")
    await load(shop, backup)
    restored = await back_up(shop)

    assert (await shop.run("replay --missing")).code == 1
    assert (await shop.status())["quarantined"] == 1
    await succeeds(shop, f"quarantine discard {delivery_id}")

    assert (await state_in_orbit(shop), (await shop.status())["problems"]) == ("DISCARDED", [])
    await load(shop, restored | {"broken": [], "receiver_quarantine": []})
    await succeeds(shop, "replay --missing")
    assert await shop.orders() == {}
    assert "only a backup has it" in (await shop.run(f"quarantine retry {delivery_id} --include-discarded")).out


@pytest.mark.long
async def test_a_discard_that_orbit_may_not_be_told_of_still_holds(shop, failed):
    _, delivery_id = failed
    await shop.change("state = 'ACKED', acked_at = UTC_TIMESTAMP()")  # as if a replay had refused it

    answer = await succeeds(shop, f"quarantine discard {delivery_id}", shop.narrow)

    assert "events:manage" in str(answer.said)
    await shop.tables.sql("DELETE FROM broken")
    await succeeds(shop, "replay --missing")
    assert (await shop.orders(), (await shop.status())["problems"]) == ({}, [])


async def retry_without_report(shop, options):
    """Leave what a command does that is killed before it tells Orbit."""
    state = await state_in_orbit(shop)
    await succeeds(shop, f"quarantine retry {options}")
    await shop.change(f"state = '{state}', acked_at = NULL")


async def test_no_result_is_stored_without_orbit(shop, failed):
    await shop.tables.sql("DELETE FROM broken")
    answer = await shop.run(f"quarantine retry {failed[1]}", shop.variables | NO_ORBIT)
    assert (answer.code, await shop.orders()) == (1, {})


@pytest.mark.long
async def test_discarding_a_stored_result_has_it_acknowledged(shop, failed):
    _, delivery_id = failed
    await shop.tables.sql("DELETE FROM broken")
    await retry_without_report(shop, delivery_id)
    await succeeds(shop, f"quarantine discard {delivery_id}")
    assert await state_in_orbit(shop) == "ACKED"


@pytest.mark.long
async def test_another_receiver_cannot_give_up_an_acknowledged_result(shop, failed):
    _, delivery_id = failed
    await shop.change("state = 'ACKED', acked_at = UTC_TIMESTAMP()")
    await shop.tables.sql("UPDATE receiver_quarantine SET consumer_name = 'audit'")
    answer = await shop.run(f"quarantine discard {delivery_id}", shop.variables | {"RECEIVER_NAME": "audit"})
    assert (answer.code, await state_in_orbit(shop)) == (1, "ACKED")


@pytest.mark.long
async def test_a_receiver_reports_what_a_retry_could_not(shop, failed):
    task_id, delivery_id = failed
    await succeeds(shop, f"quarantine discard {delivery_id}")
    await shop.tables.sql("DELETE FROM broken")
    backup = await back_up(shop)
    await retry_without_report(shop, f"{delivery_id} --include-discarded")

    async with shop.receiver():
        await eventually(
            shop.deliveries, lambda rows: (rows[task_id]["state"], rows[task_id]["cause"]) == ("ACKED", "discarded")
        )

    await load(shop, backup)
    await succeeds(shop, "replay --missing")
    assert await shop.orders() == {task_id: 1}


async def test_a_retry_says_that_orbit_has_removed_the_task(shop, failed):
    task_id, delivery_id = failed
    await succeeds(shop, f"quarantine discard {delivery_id}")
    await shop.tables.sql("DELETE FROM broken")
    for table in ("events", "tasks"):
        await named_rows(shop.platform, f"DELETE FROM {table} WHERE task_id = %s", task_id)

    answer = await succeeds(shop, f"quarantine retry {delivery_id} --include-discarded")

    assert (await shop.orders(), "make a new backup" in str(answer.said)) == ({task_id: 1}, True)


HALF_LOADED = {
    "paused": "UPDATE 0_receiver_fence SET paused = 1",
    "lower": "UPDATE 0_receiver_fence SET raised_at = '2020-01-01' WHERE consumer_name <> ''",
    "empty": "DELETE FROM 0_receiver_fence WHERE consumer_name <> ''",
    "dropped": "DROP TABLE 0_receiver_fence",
}


@pytest.mark.long
@pytest.mark.parametrize(
    "fence", [pytest.param(name, marks=() if name == "paused" else pytest.mark.medium) for name in HALF_LOADED]
)
async def test_no_repair_runs_during_a_restore(shop, failed, fence):
    _, delivery_id = failed
    await shop.tables.sql("DELETE FROM broken")
    await shop.tables.sql(HALF_LOADED[fence])
    before = await back_up(shop)
    variables = shop.variables | {"ORBIT_RECEIVER_PRUNE_DSN": shop.tables.dsns.admin.render()}

    for command in (
        "quarantine retry --all",
        f"quarantine discard {delivery_id}",
        f"reprocess --idempotent --run again --handler {variables['RECEIVER_HANDLER']}",
        "prune --tasks --older-than 1d",
        "dismiss",
    ):
        answer = await shop.run(command, variables)
        assert (answer.code, "a backup is being" in str(answer.said)) == (1, True), answer

    assert (await shop.run("verify --platform --ignore event_refused")).code == (fence in {"paused", "dropped"})
    assert (await back_up(shop), await state_in_orbit(shop)) == (before, "LEASED")
