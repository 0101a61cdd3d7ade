"""What a start refuses or warns of, and which subscription it takes."""

from dataclasses import replace

import pytest
from structlog.testing import capture_logs

from orbit.sdk import OrbitClient
from receiver import BindingRefused, Receiver
from receiver.core.inbox import health
from receiver.core.settings import load_consume_settings
from receiver.core.setup.connections import warn_of_limit
from receiver.core.setup.senders import Senders
from receiver.core.setup.startup import DatabaseRefused, check_handler_session
from receiver.core.setup.subscribe import with_subscription
from tests.support.database import admin
from tests.support.platform.nodes import Api, fresh_credentials
from tests.support.processes.waiting import eventually, until
from tests.support.receiver.fixtures.process import receiver_variables, subscribe
from tests.support.wire.events import an_event


async def start(variables):
    async with Receiver(variables=variables) as started:
        assert started.running


async def test_another_database_after_a_reconnect_gets_nothing(history, monkeypatch):
    monkeypatch.setattr(health, "LONGEST_PROBE_S", 0.05)
    swap = "UPDATE receiver_state SET value = REVERSE(value) WHERE name = 'database_id'"
    with capture_logs() as lines:
        async with Receiver(variables=history.variables):
            await history.sql(swap)
            await admin.disconnect(history.receiver.dsns.admin, history.receiver.dsns.run.user)
            event = await history.result("PENDING")
            await until(lambda: any("probes" in line and "is bound" in str(line.get("reason")) for line in lines))
            assert await history.viewed() == set()
            await history.sql(swap)
            assert await eventually(history.viewed) == {event.task_id}


async def test_an_earlier_name_is_not_free_for_another_receiver(history):
    await history.with_handler()
    await start(history.variables)
    await history.run("bind", RECEIVER_NAME="new")
    with pytest.raises(BindingRefused, match="earlier name"):
        await start(history.variables | {"ORBIT_SUBSCRIPTION_ID": await subscribe(history.api)})


async def test_a_renamed_receiver_keeps_its_subscription_at_the_next_init(history):
    await history.with_handler()
    await start(history.variables)
    await history.run("bind", RECEIVER_NAME="new")
    dsn = history.receiver.dsns.admin.render()
    subscribed = await history.run("init --subscribe", RECEIVER_NAME="new", ORBIT_RECEIVER_DSN=dsn)
    assert history.subscription_id in subscribed.out


async def test_a_second_application_leaves_the_outbox_to_the_first(history, node, credentials, platform_dsn, tmp_path):
    await start(history.variables)
    queue = {name: credentials[name] for name in ("namespace", "environment", "queue")}
    other = await fresh_credentials(platform_dsn, **queue)
    async with Api(node.base_url, other) as api:
        given = {"credentials": other, "dsn": history.receiver.dsns.run, "subscription_id": await subscribe(api)}
    variables = receiver_variables(tmp_path, url=node.base_url, **given) | {"RECEIVER_NAME": "second"}

    await start(variables)
    async with OrbitClient.from_environment(variables) as client:
        first = Senders(history.client, history.lanes, history.settings)
        second = Senders(client, history.lanes, load_consume_settings(variables))
        assert (await first.find_others(), await second.find_others()) == ([], [history.settings.consumer_name])
        assert (await history.run("bind --take-outbox", **variables)).code == 0
        assert (await first.find_others(), await second.find_others()) == (["second"], [])


async def warnings_for_a_handler(receiver, **options):
    with capture_logs() as lines:
        await check_handler_session(receiver.lane(replace(receiver.dsns.run, **options)))
    return [line["event"] for line in lines]


async def test_an_unknown_time_zone_is_refused(receiver):
    with pytest.raises(DatabaseRefused, match="time_zone"):
        await warnings_for_a_handler(receiver, time_zone="Nowhere/Town")


async def test_an_account_with_few_connections_is_warned(history):
    await history.sql("ALTER USER %s WITH MAX_USER_CONNECTIONS 5", history.receiver.dsns.run.user)
    with capture_logs() as lines:
        await warn_of_limit(history.receiver.lane(), history.settings)
    assert [line["max_user_connections"] for line in lines if "max_user_connections" in line] == [5]


async def test_a_probe_of_an_empty_inbox_commits_the_event_in_doubt(receiver):
    assert await receiver.probe().is_outage_over(an_event(1), probes=1)
    assert len(await receiver.inbox()) == 1


@pytest.mark.parametrize(
    ("damage", "logged"),
    [
        ("DROP TABLE receiver_task_views", "database refused"),
        ("REVOKE INSERT ON {database}.* FROM '{user}'", "database still unavailable"),
    ],
)
async def test_an_outage_lasts_while_an_event_cannot_be_stored(receiver, damage, logged):
    await receiver.sql(damage.format(database=receiver.dsns.run.database, user=receiver.dsns.run.user))
    with capture_logs() as lines:
        assert not await receiver.probe().is_outage_over(None, probes=1)
    assert logged in [line["event"] for line in lines]


async def test_a_closed_receiver_finds_its_closed_subscription(history):
    await start(history.variables)
    await history.client.close_subscription(history.subscription_id)
    found = await with_subscription(replace(history.settings, subscription_id=""))
    assert found.subscription_id == history.subscription_id
