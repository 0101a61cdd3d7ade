"""The tasks that a function submits again in a replay: Orbit's own, or else a person is told."""

import os

import pytest

from orbit.mysql.dsn import DSN
from orbit.mysql.lane import Lane
from orbit.sdk import OrbitClient
from orbit.server.services.access import Permission
from receiver import App, outbox
from receiver.core.quarantine.rows import Quarantine
from receiver.core.records.outbox.replayed import UNCHECKED, UNKNOWN_TO_ORBIT
from receiver.outbox import progress
from tests.support.database.admin import named_rows
from tests.support.platform.nodes import fresh_credentials
from tests.support.processes.waiting import eventually

app = App()
order = app.task("order")(lambda payload: None)
mail = app.task("mail")(lambda payload: None)


@app.on("order")
def ordered(tx, event):
    for number in os.environ.get("MAILS", "1").split():
        execute = tx.execute if number == "1" else tx.execute_later
        if number.startswith("bonus"):
            execute(outbox.task("mail", 0, key=f"{number}-{event.key}"))
        else:
            execute(mail.statement(int(number)))


@pytest.fixture
def run(application, ran):
    """Run commands with the app, whose function then sends a mail for each of these numbers."""

    def commands(*lines, mails="1", **variables):
        more = {"RECEIVER_HANDLER": f"{__name__}:app", "MAILS": mails, **variables}
        return ran(*lines, variables=application.variables | more)

    return commands


async def end_order(application, api):
    async with OrbitClient.from_environment(application.variables) as client:
        await api.cancel((await client.submit("order", 0, key="order")).task_id)


@pytest.fixture
async def first(application, api):
    """Store a result, send its mail, and lose both rows. Return the mail's key."""
    await end_order(application, api)
    waiting = "SELECT 1 FROM deliveries WHERE subscription_id = %s AND state <> 'ACKED'"
    subscription_id = application.variables["ORBIT_SUBSCRIPTION_ID"]
    async with application.receiver(app):
        await eventually(lambda: named_rows(application.platform, waiting, subscription_id), lambda rows: not rows)
        await application.all_submitted()
    (key,) = await application.rows()
    for table in ("receiver_inbox", "receiver_task_views", "receiver_outbox"):
        await application.sql(f"DELETE FROM {table}")
    return key


async def states(application):
    return {key: row["state"] for key, row in (await application.rows()).items()}


@pytest.mark.long
@pytest.mark.parametrize("selection", ["--missing", pytest.param("--all", marks=pytest.mark.long)])
async def test_an_unknown_task_waits_until_a_person_releases_it(application, run, first, selection):
    replay, status = await run(f"replay {selection}", "status", mails="1 2")
    found = await states(application)
    (new,) = found.keys() - {first}
    assert found == {first: "submitted", new: "refused"}
    assert (replay.code, status.code, f"{new} (mail)" in str(status.said), first in str(status.said)) == (
        0,
        1,
        True,
        False,
    )

    await run("outbox retry --all")
    async with application.receiver(app):
        await application.all_submitted()
    assert await application.tasks() == sorted([first, new, "order"])


@pytest.mark.parametrize("by_receiver", [False, pytest.param(True, marks=pytest.mark.long)])
async def test_a_result_that_has_failed_in_a_replay_stays_a_replayed_one(
    application, run, first, by_receiver, monkeypatch
):
    (replay,) = await run("replay --missing", mails="fails")
    assert (replay.code, await states(application)) == (1, {})

    if by_receiver:
        monkeypatch.setenv("MAILS", "1 bonus")
        (row,) = await application.sql("SELECT delivery_id, consumer_name, queue_id FROM receiver_quarantine")
        async with (
            Lane(DSN.parse(application.variables["ORBIT_RECEIVER_DSN"]), name="test") as lane,
            application.receiver(app),
        ):
            await Quarantine(lane, consumer_name=row["consumer_name"], queue_id=row["queue_id"]).request_retry(
                [row["delivery_id"]]
            )
            await application.until(**{first: "submitted"})
    else:
        await run("quarantine retry --all", mails="1 bonus")

    assert await states(application) == {first: "submitted", "bonus-order": "refused"}
    assert await application.tasks() == sorted([first, "order"])


async def test_a_key_that_the_function_has_chosen_is_compared_too(application, run, first):
    async with OrbitClient.from_environment(application.variables) as client:
        await client.submit("mail", 0, key="bonus1-order")

    _, status = await run("replay --missing", "status", mails="bonus1 bonus2")
    async with application.receiver(app):
        await application.until(**{"bonus1-order": "submitted"})

    assert (status.code, await states(application)) == (1, {"bonus1-order": "submitted", "bonus2-order": "refused"})
    assert await application.tasks() == sorted([first, "order", "bonus1-order"])


async def test_the_tasks_of_a_result_that_was_never_acknowledged_are_sent(application, run, api):
    await end_order(application, api)
    await run("replay --all")
    assert list((await states(application)).values()) == ["waiting"]


@pytest.mark.long
async def test_the_next_replay_compares_what_an_interrupted_one_has_left(application, run, first):
    await run("replay --missing", mails="1 2")
    (held,) = [row for row in (await application.rows()).values() if row["state"] == "refused"]
    unchecked = held["reason"].replace(UNKNOWN_TO_ORBIT, UNCHECKED)
    await application.sql("UPDATE receiver_outbox SET state = 'refused', task_id = NULL, reason = %s", unchecked)
    assert progress.build_task_result(first, [("refused", unchecked, None, None, None, None)], str).state == "PENDING"

    status, _ = await run("status", "replay --missing")
    assert (status.code, "replay --missing" in str(status.said)) == (1, True)
    assert await states(application) == {first: "submitted", held["operation_key"]: "refused"}


@pytest.mark.long
async def test_a_task_with_other_arguments_is_only_retried_by_its_key(application, run, first):
    *_, status = await run("replay --missing", "dismiss", "outbox retry --all", "status", mails="7")
    assert (status.code, f"{first} (mail)" in str(status.said)) == (1, True)
    retried, after = await run(f"outbox retry {first}", "status")
    assert (retried.out, after.code, await states(application)) == ("retried=1\n", 0, {first: "submitted"})
    assert await application.tasks() == sorted([first, "order"])


@pytest.mark.long
async def test_without_the_permission_to_ask_a_person_decides_and_the_relay_compares(
    application, run, first, credentials
):
    names = {name: credentials[name] for name in ("application", "namespace", "environment", "queue")}
    permissions = [one for one in Permission if one is not Permission.TASKS_READ]
    token = (await fresh_credentials(application.platform, permissions=permissions, **names))["token"]
    await run("replay --missing", mails="7", ORBIT_TOKEN=token)
    row = (await application.rows())[first]
    assert (row["state"], "tasks:read" in row["reason"]) == ("refused", True)

    await run("outbox retry --all")
    async with application.receiver(app, ORBIT_TOKEN=token):
        await application.until(**{first: "refused"})
    (status,) = await run("status --json")
    assert (status.code, status.objects[0]["outbox_changed_keys"]) == (1, [first])
    await run("replay --missing --accept-other-arguments", ORBIT_TOKEN=token)
    assert await states(application) == {first: "submitted"}
    assert await application.tasks() == sorted([first, "order"])
