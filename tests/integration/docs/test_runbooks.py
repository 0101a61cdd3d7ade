"""The SQL of the runbooks, run as printed: it repairs its own rows and no others."""

import re

import pytest

from orbit.server.services.schedules.fire import fire_due
from tests.support.contract.pages import Page
from tests.support.database.admin import named_rows, session
from tests.support.platform.databases import fresh_platform
from tests.support.platform.nodes import running_node
from tests.support.receiver.fixtures.database import NAME
from tests.support.receiver.fixtures.process import cancelled_task
from tests.support.wire.events import QUEUE, TASK, an_event, an_id


@pytest.fixture
def platform_dsn(mysql):
    """One for each test, because the runbook pauses every queue."""
    with fresh_platform(mysql) as dsn:
        yield dsn


@pytest.fixture
async def node(platform_dsn):
    async with running_node(platform_dsn) as running:
        yield running


def statements(page, beginning, **values):
    blocks = "".join(re.findall(r"```sql\n(.*?)```", Page(page).text, re.DOTALL))
    for name, value in values.items():
        blocks = blocks.replace(f"'{name}'", f"'{value}'")
    found = [one for one in map(str.strip, blocks.split(";")) if one.startswith(beginning)]
    assert found
    return found


async def rows(receiver, *, mine):
    return [
        [row for row in table if ((row["consumer_name"], row["queue_id"]) == (NAME, QUEUE)) == mine]
        for table in (await receiver.inbox(), await receiver.views())
    ]


@pytest.mark.parametrize(("verb", "events", "views"), [("UPDATE", [2, 3], 2), ("DELETE", [2], 1)])
async def test_a_repair_leaves_other_receivers_alone(receiver, verb, events, views):
    for name, queue in ((NAME, QUEUE), ("billing", QUEUE), (NAME, "b" * 32)):
        store = receiver.store(consumer_name=name, queue_id=queue)
        await store.apply(an_event(1, queue_id=queue))
        await store.apply(an_event(2, queue_id=queue, task_id="d" * 32))
    others = await rows(receiver, mine=False)
    assert [len(table) for table in others] == [4, 4]

    ids = {"RECORDED_EVENT_ID": an_id(1), "EVENT_ID_IN_TEXT": an_id(3), "TASK_ID": TASK}
    for statement in statements("reference/stored-events.md", verb, RECEIVER_NAME=NAME, QUEUE_ID=QUEUE, **ids):
        await receiver.sql(statement)

    assert await rows(receiver, mine=False) == others
    inbox, left = await rows(receiver, mine=True)
    assert ([row["event_id"] for row in inbox], len(left)) == ([an_id(number) for number in events], views)
    # The id is free again, so the event that conflicted can be stored.
    await receiver.store().apply(an_event(1, task_id="f" * 32))
    assert (await rows(receiver, mine=True))[1][-1]["last_event_id"] == an_id(1)


async def test_after_a_restore_open_tasks_get_unseen_versions_and_queues_are_paused(api, platform_dsn):
    ended = await cancelled_task(api)
    waiting = (await api.submit()).json()["task"]["task_id"]

    for statement in statements("separate.md", "UPDATE"):
        await named_rows(platform_dsn, statement)

    assert int((await api.cancel(waiting)).json()["version"]) > 1_000_000
    assert (await api.cancel(ended)).json()["version"] == "2"
    assert await named_rows(platform_dsn, "SELECT DISTINCT paused FROM queues") == [{"paused": 1}]


async def test_after_a_restore_no_occurrence_comes_again(node, api, platform_dsn):
    definition = {"every_ms": 3_600_000, "catch_up": "ALL", "task": api.task()}
    planned = (await api.http.put("/v1/schedules/report", json=definition)).json()["next_times"]
    await api.http.put("/v1/schedules/resting", json=definition)
    await api.http.post("/v1/schedules/resting/pause")

    # In one transaction, because the node must not see the backup before the runbook has changed it.
    async with session(platform_dsn) as admin:
        await admin.sql("BEGIN")
        await admin.sql(
            "UPDATE schedules SET next_at = next_at - INTERVAL 3 HOUR, due_at = next_at, catch_up_until = next_at,"
            " last_error = 'old' WHERE name = 'report'"
        )
        runbook = statements("separate.md", ("SELECT", "UPDATE"))
        noted = [name for statement in runbook for name, *_ in await admin.sql(statement)]
        await admin.sql("COMMIT")
    await fire_due(node.platform)
    assert await named_rows(platform_dsn, "SELECT operation_key FROM tasks") == []

    assert noted == ["report"]
    await api.http.post("/v1/schedules/report/resume")
    resumed = (await api.http.get("/v1/schedules/report")).json()
    assert (resumed["next_times"], resumed.get("last_error")) == (planned, None)
    assert await named_rows(platform_dsn, "SELECT DISTINCT catch_up_until FROM schedules") == [{"catch_up_until": None}]


@pytest.mark.parametrize(("changed", "outcome"), [(1, "stale"), (2, "duplicate")])
async def test_a_changed_event_is_replaced_without_being_applied_again(receiver, changed, outcome):
    events = {number: an_event(number, version=number) for number in (1, 2)}
    for event in events.values():
        await receiver.store().apply(event)
    views = await receiver.views()

    ids = {"RECEIVER_NAME": NAME, "QUEUE_ID": QUEUE, "CHANGED_EVENT_ID": an_id(changed)}
    for statement in statements("reference/stored-events.md", "DELETE", **ids):
        await receiver.sql(statement)

    assert len(await receiver.inbox()) == 1
    assert (await receiver.store().apply(events[changed])).outcome.value == outcome
    assert (len(await receiver.inbox()), await receiver.views()) == (2, views)
