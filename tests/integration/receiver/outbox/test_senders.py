"""Receivers of several Orbit applications share one queue and one outbox."""
# ruff: noqa: F811 - fixtures

import asyncio

import pytest

from orbit.mysql.lane import Lane
from orbit.protocol.http.permissions import Permission
from orbit.sdk import OrbitClient
from receiver.core.settings import DEFAULT_NAME, load_consume_settings
from receiver.core.setup.binding import bind
from receiver.core.setup.senders import Senders
from receiver.outbox.relay import Relay
from tests.support.platform.nodes import Api, fresh_credentials
from tests.support.processes.waiting import eventually, until
from tests.support.receiver.fixtures.process import cancelled_task, receiver_variables, subscribe
from tests.support.receiver.fixtures.relays import gate, leader, locks  # noqa: F401


@pytest.fixture
def new_receiver(tmp_path, node, credentials, platform_dsn, receiver):
    """Return the variables of a further receiver, by default of another application."""

    async def make(permissions=None, granted=None, **names):
        """`permissions` are those in its file, and `granted` those in Orbit."""
        names |= {"permissions": granted} if granted else {}
        same_queue = {name: credentials[name] for name in ("namespace", "environment", "queue")}
        other = await fresh_credentials(platform_dsn, **same_queue, **names)
        other["permissions"] = permissions or other["permissions"]
        async with Api(node.base_url, other) as api:
            subscription_id = await subscribe(api)
        variables = receiver_variables(
            tmp_path, url=node.base_url, credentials=other, dsn=receiver.dsns.run, subscription_id=subscription_id
        )
        return variables | {"RECEIVER_NAME": "search"}

    return make


async def may_send(variables):
    """Bind as a start does, and return whether the receiver would submit tasks."""
    settings = load_consume_settings(variables)
    async with OrbitClient(settings.url, settings.credentials) as client, Lane(settings.dsn) as lane:
        await bind(client, lane, settings, await client.get_subscription(settings.subscription_id))
        return not await Senders(client, lane, settings).find_others()


async def test_another_application_does_not_repeat_a_task(application, gate, new_receiver, api, receiver, monkeypatch):
    async def counted_poll(relay):
        polls.append(await poll(relay))
        return polls[-1]

    gate.lose_answers, gate.hang = 1, True
    async with application.receiver(ORBIT_URL=gate.url):
        await leader(application)
        await application.commit("order")
        await until(lambda: not gate.lose_answers)
    await application.sql("UPDATE receiver_outbox SET due_at = created_at")  # in case it was claimed
    await application.until(order="waiting")

    polls, poll = [], Relay._poll
    monkeypatch.setattr(Relay, "_poll", counted_poll)
    async with application.receiver(**await new_receiver()):
        await cancelled_task(api)
        await eventually(receiver.views)
        await until(lambda: len(polls) >= 3)
    async with application.receiver():
        await application.all_submitted()
    assert (await application.tasks()).count("order") == 1


@pytest.mark.long
async def test_a_receiver_with_the_same_name_does_not_repeat_a_task(application, gate, new_receiver, ran):
    """It has moved to another application, and follows the advice of `status`."""
    gate.lose_answers, gate.hang = 1, True
    async with application.receiver(ORBIT_URL=gate.url):
        await application.commit("sent")
        await until(lambda: not gate.lose_answers)
    await application.commit("unsent")
    await application.sql("UPDATE receiver_outbox SET created_at = SUBTIME(created_at, '1:00'), due_at = created_at")
    moved = await new_receiver() | {"RECEIVER_NAME": DEFAULT_NAME}
    assert not await may_send(moved)
    (problem,) = (await ran.one("status", "--json", variables=moved)).objects[0]["problems"]
    assert "receiver bind --take-outbox" in problem

    assert "receiver outbox list" in " ".join((await ran.one("bind", "--take-outbox", variables=moved)).said)
    await application.commit("later")
    assert (await ran.one("bind", "--take-outbox", variables=moved)).code == 0  # a repetition sets nothing aside
    async with application.receiver(**moved):
        await application.until(sent="refused", unsent="refused", later="submitted")
        await ran.one("outbox", "discard", "sent", variables=moved)
        await ran.one("outbox", "retry", "unsent", variables=moved)
        await application.until(sent="discarded", unsent="submitted", later="submitted")
    assert sorted(await application.tasks()) == ["later", "sent", "unsent"]


async def test_a_running_receiver_gives_the_outbox_up(application, gate, new_receiver, ran):
    other = await new_receiver()
    async with application.receiver(ORBIT_URL=gate.url):
        await leader(application)
        await ran.one("bind", "--take-outbox", variables=other)
        await application.commit("order")
        await eventually(lambda: locks(application), lambda found: not found)
        async with application.receiver(**other):
            await application.all_submitted()
    assert gate.sent == []


async def test_bind_alone_leaves_the_outbox(variables, new_receiver, ran):
    other = await new_receiver()
    assert await may_send(variables)
    assert (await ran.one("bind", variables=other)).code == 0
    assert [await may_send(start) for start in (other, variables)] == [False, True]


async def test_a_credential_without_listed_permissions_keeps_the_outbox(application, new_receiver, variables):
    """Only Orbit knows that it can submit."""
    async with application.receiver(**await new_receiver(permissions=["events:read", "events:consume"])):
        await application.commit("order")
        await application.all_submitted()
    assert not await may_send(variables)


async def test_verify_takes_no_task_of_another_application_for_lost(application, new_receiver, ran):
    await application.commit("order")
    async with application.receiver():
        await application.all_submitted()
    other = await new_receiver()
    assert not await may_send(other)
    assert "outbox was not compared" in " ".join((await ran.one("verify", "--platform", variables=other)).said)


async def test_a_new_credential_of_the_same_application_sends(variables, new_receiver, credentials):
    assert await may_send(variables)
    assert await may_send(await new_receiver(application=credentials["application"]))


async def test_of_two_receivers_from_before_the_record_one_goes_on_sending(variables, new_receiver, receiver):
    both = (variables, await new_receiver())
    assert [await may_send(start) for start in both] == [True, False]
    await receiver.sql("DELETE FROM receiver_state WHERE name = 'outbox_senders'")
    assert [await may_send(start) for start in both] == [True, False]


@pytest.mark.long
async def test_of_two_recorded_applications_the_first_to_start_goes_on_sending(variables, new_receiver, receiver):
    """`receiver bind` of 0.13.0 has left both in the record."""
    other = await new_receiver()
    assert await may_send(variables)
    await receiver.sql(
        "UPDATE receiver_state SET value = JSON_SET(value, '$.search', %s) WHERE name = 'outbox_senders'",
        other["ORBIT_SUBSCRIPTION_ID"],
    )
    assert [await may_send(start) for start in (other, variables)] == [True, False]


@pytest.mark.long
async def test_corrected_credentials_send(variables, new_receiver, credentials):
    starts = (variables, await new_receiver(), await new_receiver(application=credentials["application"]))
    assert [await may_send(start) for start in starts] == [True, False, True]


@pytest.mark.long
async def test_a_receiver_that_cannot_submit_holds_nobody_back(variables, new_receiver):
    await may_send(await new_receiver(permissions=["events:read", "events:consume"]))
    assert await may_send(variables)


@pytest.mark.long
async def test_a_relay_that_cannot_submit_does_not_take_the_outbox(application, variables, new_receiver):
    other = await new_receiver(granted=[Permission.EVENTS_READ, Permission.EVENTS_CONSUME, Permission.EVENTS_MANAGE])
    await application.commit("order")
    async with application.receiver(**other):
        await eventually(application.rows, lambda rows: "tasks:submit" in (rows["order"]["reason"] or ""))
    assert await may_send(variables)


@pytest.mark.long
async def test_of_two_first_starts_at_once_one_sends(variables, new_receiver):
    other = await new_receiver()
    assert sorted(await asyncio.gather(may_send(variables), may_send(other))) == [False, True]


@pytest.mark.long
async def test_status_misses_no_task_of_the_other_application(application, new_receiver, ran):
    other = await new_receiver()
    async with application.receiver(), application.receiver(**other):
        await application.commit("order")
        await application.all_submitted()
    assert (await ran.one("status", "--json", variables=other)).objects[0]["problems"] == []
