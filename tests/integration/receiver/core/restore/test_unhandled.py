"""Results from before the subscription, and those that were stored while no handler was set."""
# ruff: noqa: F811 - the imported fixture is an argument

import signal

import pytest

from tests.integration.receiver.core.commands.test_failures import shop  # noqa: F401 - a fixture
from tests.integration.receiver.core.repair.test_reports import succeeds
from tests.support.database import admin
from tests.support.database.admin import named_rows
from tests.support.platform.reviews import Floor, resolve
from tests.support.processes.waiting import eventually
from tests.support.receiver.fixtures.process import ReceiverProcess, subscribe

RESULT_TYPES = ["task.cancelled", "task.needs_review", "task.succeeded"]


def without_handler(shop):
    return {name: value for name, value in shop.variables.items() if name != "RECEIVER_HANDLER"}


async def subscribe_anew(shop):
    shop.variables["ORBIT_SUBSCRIPTION_ID"] = await subscribe(shop.api, event_types=RESULT_TYPES)


async def consume(shop, variables):
    async with ReceiverProcess("consume", variables=variables) as process:
        await shop.until_finished()
        process.send(signal.SIGTERM)
        await process.ended()


async def handled(shop, *keys):
    task_ids = await shop.results(*keys)
    await consume(shop, shop.variables)
    return task_ids


async def unhandled(shop, *keys):
    task_ids = await shop.results(*keys)
    await consume(shop, without_handler(shop))
    return task_ids


async def earlier(shop, *keys):
    task_ids = await shop.results(*keys)
    await subscribe_anew(shop)
    return task_ids


KINDS = pytest.mark.parametrize("miss", [earlier, unhandled])


@pytest.mark.long
@KINDS
async def test_they_are_reported_until_the_advice_is_followed(shop, miss):
    missed = await miss(shop, "fine-1", "fine-2")
    assert (await shop.run("status", without_handler(shop))).code == 0
    later = await handled(shop, "fine-3")
    for command in ("dismiss", "replay --all"):
        await succeeds(shop, command)
    assert await shop.orders() == dict.fromkeys(later, 1)
    (problem,) = (await shop.status())["problems"]
    assert "2 results were missed" in problem

    for _ in range(2):
        await shop.follow(problem)

    assert (await shop.orders(), (await shop.status())["problems"]) == (dict.fromkeys(missed + later, 1), [])


@pytest.mark.long
@KINDS
async def test_what_is_given_up_stays_so(shop, miss):
    await miss(shop, "fine-1")
    option = f"--{miss.__name__}"
    narrow = shop.narrow | {"ORBIT_SUBSCRIPTION_ID": shop.variables["ORBIT_SUBSCRIPTION_ID"]}
    assert (await shop.run(f"dismiss {option}", narrow)).code == 1

    assert (await succeeds(shop, f"dismiss {option}")).out == "dismissed=1\n"

    for command in (f"replay {option}", "replay --all"):
        await succeeds(shop, command)
    assert (await shop.orders(), (await shop.status())["problems"]) == ({}, [])


@pytest.mark.long
async def test_the_demos_result_is_not_reported(shop):
    await succeeds(shop, "demo", without_handler(shop))
    await subscribe_anew(shop)
    assert (await shop.status())["problems"] == []


@pytest.mark.long
async def test_only_the_times_without_a_handler_are_replayed(shop):
    task_ids = []
    for turn in range(2):
        task_ids += await handled(shop, f"fine-{turn}")
        await succeeds(shop, "bind", without_handler(shop))
        task_ids += await unhandled(shop, f"also-fine-{turn}")

    assert (await succeeds(shop, "replay --unhandled --dry-run")).out.startswith("would_store=2 ")
    await succeeds(shop, "replay --unhandled")

    assert await shop.orders() == dict.fromkeys(task_ids, 1)


@pytest.mark.long
async def test_a_killed_replay_passes_each_result_once(shop):
    first, second, third = [(await unhandled(shop, f"fine-{number}"))[0] for number in range(3)]
    async with admin.session(shop.tables.dsns.admin) as session:
        await session.sql("BEGIN")
        await session.sql("INSERT INTO orders (task_id, state, results) VALUES (%s, '', 0)", second)
        async with ReceiverProcess("replay", "--unhandled", variables=shop.variables) as replay:
            await eventually(shop.orders, bool)
            replay.send(signal.SIGKILL)
            await replay.ended()
        await session.sql("ROLLBACK")
    assert await shop.orders() == {first: 1}

    await succeeds(shop, "replay --unhandled")

    assert await shop.orders() == dict.fromkeys((first, second, third), 1)


@pytest.mark.long
async def test_a_failing_result_stays_reported_and_holds_up_no_other(shop):
    (failing,), (fine,) = await unhandled(shop, "order-1"), await unhandled(shop, "fine")
    assert (await shop.run("replay --unhandled")).code == 1
    assert await shop.orders() == {fine: 1}
    (problem,) = (await shop.status())["problems"]

    await shop.tables.sql("DELETE FROM broken")
    await shop.follow(problem)

    assert (await shop.orders(), (await shop.status())["problems"]) == ({failing: 1, fine: 1}, [])


@pytest.mark.long
async def test_an_older_result_does_not_follow_a_newer_one(shop, node):
    await subscribe_anew(shop)
    async with Floor.open(node.base_url, shop.api) as floor:
        both_missed, overtaken = [(await floor.under_review()).task.task_id for _ in range(2)]
    assert (await resolve(shop.api, both_missed, "SUCCEEDED")).is_success
    await consume(shop, without_handler(shop))
    assert (await resolve(shop.api, overtaken, "SUCCEEDED")).is_success
    await consume(shop, shop.variables)

    await succeeds(shop, "replay --unhandled")

    assert await shop.orders() == {both_missed: 2, overtaken: 1}


@pytest.mark.long
async def test_a_pruned_result_is_fetched_from_orbit(shop):
    in_orbit, gone = await unhandled(shop, "fine-1", "fine-2")
    await shop.tables.sql("UPDATE receiver_inbox SET event_sha256 = REPEAT('0', 64)")
    await named_rows(shop.platform, "DELETE FROM events WHERE task_id = %s", gone)

    assert "pruned=1" in (await succeeds(shop, "replay --unhandled")).out

    assert await shop.orders() == {in_orbit: 1}


@pytest.mark.long
async def test_after_reprocessing_a_replay_needs_consent(shop):
    (task_id,) = await unhandled(shop, "fine")
    handler = shop.variables["RECEIVER_HANDLER"]
    as_admin = without_handler(shop) | {"ORBIT_RECEIVER_DSN": shop.tables.dsns.admin.render()}
    await succeeds(shop, f"reprocess --run fill --handler {handler} --rebuild orders", as_admin)

    answer = await shop.run("replay --unhandled")

    assert (answer.code, "--yes" in str(answer.said), await shop.orders()) == (1, True, {task_id: 1})


async def test_lost_results_are_only_given_up_by_name(shop):
    await succeeds(shop, "bind")
    await shop.results("fine-1")
    await shop.change("state = 'ACKED'")
    await succeeds(shop, "dismiss")
    (problem,) = (await shop.status())["problems"]
    assert "receiver dismiss --missing" in problem

    for command in ("dismiss --missing", "replay --missing"):
        await succeeds(shop, command)

    assert (await shop.orders(), (await shop.status())["problems"]) == ({}, [])
