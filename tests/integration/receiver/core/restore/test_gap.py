"""What an operator sees and does after a receiver's subscription was closed and reopened."""
# ruff: noqa: F811 - the imported fixture is an argument

import signal

import pytest

from orbit.mysql.pool import LanePool
from orbit.sdk import OrbitClient
from orbit.server.services.events import replay as service
from receiver.core.config.retention import EMBEDDED_RETENTION
from receiver.core.repair import RepairRefused
from receiver.core.restore.fence import Fence
from receiver.core.restore.gap import MAX_PAGES
from receiver.core.retention.retention import RetentionJob
from receiver.core.settings import load_consume_settings
from tests.integration.receiver.core.commands.test_failures import shop  # noqa: F401 - a fixture
from tests.integration.receiver.core.repair.test_reports import succeeds
from tests.support.database import admin
from tests.support.database.admin import named_rows
from tests.support.processes.waiting import eventually
from tests.support.receiver.fixtures.process import ReceiverProcess


async def close(shop):
    await succeeds(shop, "bind")
    async with OrbitClient.from_environment(shop.variables) as client:
        await client.close_subscription(shop.variables["ORBIT_SUBSCRIPTION_ID"])


async def subscribe(shop):
    as_administrator = shop.variables | {"ORBIT_RECEIVER_DSN": shop.tables.dsns.admin.render()}
    return await succeeds(shop, "init --subscribe", as_administrator)


@pytest.fixture
async def missed(shop):
    """The tasks of two results that the receiver has missed. Its subscription is open again."""
    await close(shop)
    task_ids = await shop.results("fine-1", "fine-2")
    answer = await subscribe(shop)
    assert "2 results were missed" in str(answer.said)
    return task_ids


@pytest.mark.long
async def test_the_gap_is_reported_until_its_advice_is_followed(shop, missed):
    await succeeds(shop, "replay --missing")
    await succeeds(shop, f"replay --task {missed[0]}")
    assert (await shop.run("verify --platform")).code == 1
    (problem,) = (await shop.status())["problems"]
    assert "1 result was missed" in problem

    await succeeds(shop, problem.rpartition(": receiver ")[2], shop.narrow)

    assert (await shop.orders(), (await shop.status())["problems"]) == (dict.fromkeys(missed, 1), [])
    assert [row["state"] for row in (await shop.deliveries()).values()] == ["ACKED", "ACKED"]
    await succeeds(shop, "verify --platform")


async def test_replaying_all_leaves_the_gap_out_and_counts_it_once(shop, missed):
    (owed,) = await shop.results("fine-3")

    assert (await succeeds(shop, "replay --all --dry-run")).out.startswith("would_store=1 ")
    assert (await succeeds(shop, f"replay --task {missed[0]} --dry-run")).out.startswith("would_store=1 ")
    answer = await succeeds(shop, "replay --all")

    assert await shop.orders() == {owed: 1}
    (left_out,) = answer.said
    assert ": 2;" in left_out
    await shop.follow(left_out)
    assert await shop.orders() == dict.fromkeys([owed, *missed], 1)


@pytest.mark.parametrize("option", ["--all", pytest.param("--since 1h", marks=pytest.mark.long)])
async def test_a_replay_after_a_restore_leaves_out_what_was_dismissed(shop, missed, option):
    await succeeds(shop, "dismiss --gap")
    (lost,) = await shop.results("fine-3")
    await shop.change("state = 'ACKED'")

    answer = await succeeds(shop, f"replay {option}")
    await succeeds(shop, "replay --gap")
    await succeeds(shop, "replay --earlier")

    assert await shop.orders() == {lost: 1}
    assert answer.said[-1].endswith("dismissed: 2")


@pytest.mark.usefixtures("missed")
async def test_only_its_option_gives_up_the_gap(shop):
    for command in ("dismiss", "dismiss", "dismiss --earlier --unhandled"):
        await succeeds(shop, command)
    assert (await shop.run("dismiss --gap", shop.narrow)).code == 1
    (problem,) = (await shop.status())["problems"]
    assert "2 results were missed" in problem

    without_handler = {name: value for name, value in shop.variables.items() if name != "RECEIVER_HANDLER"}
    answers = [await succeeds(shop, "dismiss --gap", without_handler) for _ in range(2)]

    assert [answer.out for answer in answers] == ["dismissed=1\n", "dismissed=0\n"]
    assert (await shop.orders(), (await shop.status())["problems"]) == ({}, [])


@pytest.mark.usefixtures("missed")
async def test_another_database_cannot_give_up_the_gap(shop):
    await shop.tables.sql("UPDATE receiver_state SET value = REPEAT('a', 32) WHERE name = 'database_id'")

    answer = await shop.run("dismiss --gap")

    assert (answer.code, "another database" in str(answer.said)) == (1, True)
    async with OrbitClient.from_environment(shop.variables) as client:
        assert (await client.list_replay(shop.variables["ORBIT_SUBSCRIPTION_ID"])).gap


@pytest.mark.long
@pytest.mark.usefixtures("missed")
async def test_what_an_interrupted_replay_has_asked_for_is_given_up_too(shop):
    async with admin.session(shop.tables.dsns.admin) as session:
        await session.sql("LOCK TABLES orders WRITE")
        async with ReceiverProcess("replay", "--gap", variables=shop.variables) as replay:
            await eventually(shop.deliveries, lambda rows: len(rows) == 2)
            replay.send(signal.SIGINT)
            await replay.ended()

    await succeeds(shop, "dismiss --gap")

    await shop.change("lease_until = UTC_TIMESTAMP()")  # five minutes pass
    (later,) = await shop.results("fine-3")
    async with shop.receiver():
        await shop.until_finished()
    assert (await shop.orders(), (await shop.status())["problems"]) == ({later: 1}, [])


async def test_an_empty_gap_behind_many_dismissed_results_is_not_reported(shop, monkeypatch):
    monkeypatch.setattr(service, "PAGE", 1)
    await shop.results(*(f"fine-{number}" for number in range(MAX_PAGES + 1)))
    await close(shop)
    await subscribe(shop)
    await succeeds(shop, "dismiss --gap")

    await close(shop)
    answer = await subscribe(shop)

    assert ("missed" in str(answer.said), (await shop.status())["problems"]) == (False, [])


async def test_a_gap_that_retention_has_reached_needs_a_dismissal(shop, missed):
    await named_rows(shop.platform, "INSERT INTO queue_removals VALUES (%s, UTC_TIMESTAMP(6))", shop.api.queue_id)

    for command in ("replay --gap", "dismiss --gap"):
        (problem,) = (await shop.status())["problems"]
        assert problem.endswith(command)
        await shop.follow(problem)

    assert (await shop.orders(), (await shop.status())["problems"]) == (dict.fromkeys(missed, 1), [])


@pytest.mark.usefixtures("missed")
async def test_a_workers_retention_waits_for_the_gap(shop):
    settings = load_consume_settings(shop.variables)
    async with OrbitClient.from_environment(shop.variables) as client, LanePool(settings.dsn, 2, name="job") as lanes:
        with pytest.raises(RepairRefused, match="missed results"):
            await RetentionJob(client, lanes, settings, Fence(settings.scope).check).run_once(EMBEDDED_RETENTION)


@pytest.mark.long
async def test_a_failing_result_that_the_closing_gave_up_is_fetched(shop):
    ((task_id, _),) = (await shop.fail("order-1")).items()
    await close(shop)
    await subscribe(shop)
    assert (await shop.status())["quarantined"] == 1

    assert (await shop.run("replay --gap")).code == 1
    await shop.tables.sql("DELETE FROM broken")
    await succeeds(shop, "replay --gap")

    assert (await shop.orders(), (await shop.status())["problems"]) == ({task_id: 1}, [])


async def test_a_closing_without_missed_results_raises_no_alarm(shop):
    await close(shop)
    answer = await subscribe(shop)
    assert ("missed" in str(answer.said), (await shop.status())["problems"]) == (False, [])


@pytest.mark.parametrize("is_closed", [True, False])
async def test_subscribing_repeats_a_rename_that_orbit_has_forgotten(shop, is_closed):
    subscription_id = shop.variables["ORBIT_SUBSCRIPTION_ID"]
    await succeeds(shop, "bind")
    query = "SELECT binding FROM subscriptions WHERE subscription_id = %s"
    (before,) = await named_rows(shop.platform, query, subscription_id)
    shop.variables["RECEIVER_NAME"] = "renamed"
    await (close(shop) if is_closed else succeeds(shop, "bind"))
    forget = "UPDATE subscriptions SET binding = %s, earlier_names = NULL WHERE subscription_id = %s"
    await named_rows(shop.platform, forget, before["binding"], subscription_id)

    assert (await subscribe(shop)).out.split() == [f"subscription_id={subscription_id}"]

    (task_id,) = await shop.results("fine")
    await succeeds(shop, "replay --all")
    assert await shop.orders() == {task_id: 1}
