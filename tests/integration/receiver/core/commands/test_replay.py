"""`receiver replay` brings each result into the user's table once, and only what the credential may see."""

import asyncio
import secrets
from datetime import UTC, datetime, timedelta

import pytest

from orbit.protocol.http.replay import ReplaySource
from orbit.sdk import OrbitClient
from orbit.server.services.events import replay as service
from orbit.server.services.retention import Retention
from receiver.core.restore.fence import Fence
from receiver.core.restore.replay import ReplaySelection, open_replay
from receiver.core.settings import load_consume_settings
from receiver.core.setup.admission import Admission
from tests.support.database.admin import named_rows
from tests.support.platform.nodes import Api, fresh_credentials
from tests.support.platform.reviews import Floor, resolve
from tests.support.processes.waiting import eventually
from tests.support.receiver.fixtures.process import cancelled_task, receiver_variables, subscribe
from tests.support.receiver.handlers import misbehaving_handler


@pytest.fixture
async def join(tmp_path, node, credentials, receiver, api, monkeypatch):
    """Subscribe now, and return the variables of a receiver with a handler. Orbit's pages are short."""
    monkeypatch.setattr(service, "PAGE", 3)
    for statement in misbehaving_handler.TABLES[:2]:
        await receiver.sql(statement)

    async def subscribed():
        made = await subscribe(api, event_types=["task.cancelled", "task.needs_review", "task.succeeded"])
        given = {"url": node.base_url, "credentials": credentials, "dsn": receiver.dsns.admin, "subscription_id": made}
        return receiver_variables(tmp_path, **given) | {"RECEIVER_HANDLER": f"{misbehaving_handler.__name__}:on_result"}

    return subscribed


def counts(answer):
    return answer.code, {name: int(n) for name, n in (one.split("=") for one in answer.out.split()) if n != "0"}


async def orders(receiver):
    return {row["task_id"]: row["results"] for row in await receiver.sql("SELECT * FROM orders")}


async def mark(platform_dsn, state, *task_ids):
    change = "UPDATE deliveries JOIN events USING (event_id) SET state = %s WHERE task_id IN %s"
    await named_rows(platform_dsn, change, state, task_ids)


async def event_of(platform_dsn, task_id, kind="task.cancelled"):
    query = "SELECT event_id FROM events WHERE task_id = %s AND event_type = %s"
    return (await named_rows(platform_dsn, query, task_id, kind))[0]["event_id"]


@pytest.mark.oceanbase
@pytest.mark.long
async def test_a_receiver_added_later_gets_old_results_once_also_after_a_prune(
    ran, join, api, node, receiver, platform_dsn
):
    old = [await cancelled_task(api) for _ in range(5)]
    async with Floor.open(node.base_url, api) as floor:
        before, across = [(await floor.under_review()).task.task_id for _ in range(2)]
    assert (await resolve(api, before, "SUCCEEDED")).is_success
    # The first release made random ids: this one sorts after that of the next version.
    late = "ff" + secrets.token_hex(15)
    rename = "UPDATE events SET event = REPLACE(event, event_id, %s), event_id = %s WHERE event_id = %s"
    await named_rows(platform_dsn, rename, late, late, await event_of(platform_dsn, before, "task.needs_review"))
    variables = await join()
    assert (await resolve(api, across, "SUCCEEDED")).is_success
    since = (await named_rows(platform_dsn, "SELECT updated_at FROM tasks WHERE task_id = %s", old[3]))[0]["updated_at"]
    expected = [
        ("--missing", 0, {}),
        ("--all --dry-run", 0, {"would_store": 1}),
        ("--earlier --dry-run", 0, {"would_store": 8}),
        (f"--task {old[0]}", 0, {"applied": 1}),
        (f"--earlier --since {since.isoformat()}", 0, {"applied": 5}),
        ("--earlier", 0, {"applied": 2}),
        ("--all", 0, {"applied": 1, "duplicate": 8}),
        ("--since 1h", 0, {"duplicate": 9}),
        (f"--task {'0' * 32}", 1, {}),
        ("--since yesterday", 2, {}),
        ("--all --missing", 2, {}),
        ("--unhandled --since 1h", 2, {}),
    ]
    answers = await ran(*(f"replay {one[0]}" for one in expected), variables=variables)
    assert [counts(one) for one in answers] == [one[1:] for one in expected], answers
    assert not any("retention" in line for one in answers for line in one.said)
    once = dict.fromkeys(old, 1) | {before: 2, across: 2}
    assert await orders(receiver) == once

    await receiver.sql("UPDATE receiver_inbox SET accepted_at = accepted_at - INTERVAL 100 DAY")
    await receiver.sql("UPDATE receiver_task_views SET updated_at = updated_at - INTERVAL 100 DAY")
    new = await cancelled_task(api)
    await named_rows(platform_dsn, "UPDATE queues SET retention_days = 30 WHERE queue_id = %s", api.queue_id)
    await named_rows(platform_dsn, "UPDATE tasks SET updated_at = '2020-01-01' WHERE task_id = %s", old[0])
    await Retention(node.app.state.platform.pool, 30).run_once()
    variables["ORBIT_RECEIVER_PRUNE_DSN"] = receiver.dsns.admin.render()
    commands = ("prune --older-than 90d --tasks", "replay --all", "replay --earlier", "replay --since 1h")
    pruned, again, earlier, recent = await ran(*commands, variables=variables)
    assert counts(pruned) == (0, {"removed_events": 9, "removed_views": 7})
    assert counts(again) == (0, {"applied": 1, "pruned": 8})
    assert ["2020-01-01T" in str(one.said) for one in (earlier, recent)] == [True, False]
    assert await orders(receiver) == once | {new: 1}


@pytest.mark.long
async def test_a_time_is_understood_or_refused_and_the_understood_one_is_printed(ran, join):
    in_the_east = datetime.now(UTC) + timedelta(hours=7)
    understood = {
        "2026-01-02+08:00": "2026-01-01T16:00:00",
        "2026-01-02Z": "2026-01-02T00:00:00",
        "20260102T0304": "2026-01-02T03:04:00",
        "2026-01-02T03:04:05-01:00": "2026-01-02T04:04:05",
        **dict.fromkeys(("1796112000000", "1767225600", f"{in_the_east:%Y-%m-%dT%H:%M}")),
    }
    answers = await ran(*(f"replay --dry-run --since {text}" for text in understood), variables=await join())
    for (text, time), answer in zip(understood.items(), answers, strict=True):
        assert answer.code == 2 if time is None else time in answer.said[0], text


async def test_an_age_can_be_written_as_people_say_it(ran, join):
    answer = await ran.one("replay", "--dry-run", "--since", "2 hours ago", variables=await join())
    assert answer.code == 0
    assert answer.said[0].endswith("2 h ago")


async def test_missing_results_come_back_around_a_failing_handler(ran, join, api, credentials, receiver, platform_dsn):
    earlier = await cancelled_task(api)
    variables = await join()
    pending, discarded, failing, unwanted, *good = [await cancelled_task(api) for _ in range(7)]
    await mark(platform_dsn, "ACKED", failing, unwanted, *good)
    await mark(platform_dsn, "DISCARDED", discarded)
    await receiver.sql("INSERT INTO moods VALUES (%s, 'raises'), (%s, 'raises')", failing, unwanted)
    limit = "UPDATE credentials SET permissions = 'events:read events:consume' WHERE credential_id = %s"
    await named_rows(platform_dsn, limit, credentials["credential_id"])

    first, listed = await ran("replay --missing", "quarantine list --json", variables=variables)
    assert counts(first) == (1, {"applied": 3, "refused": 2}), first
    assert await orders(receiver) == dict.fromkeys(good, 1)
    kept = {one["task_id"]: one["delivery_id"] for one in listed.objects}
    assert kept.keys() == {failing, unwanted}

    await receiver.sql("DELETE FROM moods")
    _, second = await ran(f"quarantine discard {kept[unwanted]}", "replay --all", variables=variables)
    assert counts(second) == (0, {"applied": 2, "duplicate": 3, "discarded": 1})
    assert "tasks:read" in str((await ran.one("replay", "--earlier", variables=variables)).said)
    assert await orders(receiver) == dict.fromkeys([*good, failing, pending], 1)
    async with OrbitClient.from_environment(variables) as client:
        hidden = [await event_of(platform_dsn, one) for one in (earlier, discarded)]
        assert (await client.read_events(variables["ORBIT_SUBSCRIPTION_ID"], hidden)).texts == [None, None]


async def test_of_another_application_only_subscribed_events_are_shown(join, node, credentials, platform_dsn):
    same_queue = {name: credentials[name] for name in ("namespace", "environment", "queue")}
    async with Api(node.base_url, await fresh_credentials(platform_dsn, **same_queue)) as other:
        before = await cancelled_task(other)
        variables = await join()
        after = await cancelled_task(other)
    subscription_id = variables["ORBIT_SUBSCRIPTION_ID"]
    async with OrbitClient.from_environment(variables) as client:
        for task_id in (None, before):
            page = await client.list_replay(subscription_id, source=ReplaySource.EARLIER, task_id=task_id)
            assert page.entries == []
        read = await client.read_events(subscription_id, [await event_of(platform_dsn, one) for one in (before, after)])
    assert read.texts[0] is None
    assert after in read.texts[1]


async def replay_missing(client, settings):
    async with open_replay(client, settings, Admission(settings, Fence(settings.scope).require)) as replay:
        await replay.run(ReplaySelection(), await replay.page(ReplaySelection()), dry_run=False)
        return replay.counts


@pytest.mark.long
async def test_large_results_survive_an_interruption_and_two_replays_at_once(
    join, api, receiver, platform_dsn, monkeypatch
):
    """Together they exceed one answer."""
    monkeypatch.setattr(service, "PAGE", 100)
    settings = load_consume_settings(await join())
    tasks = [await cancelled_task(api) for _ in range(7)]
    await mark(platform_dsn, "ACKED", *tasks)
    grow = "UPDATE events SET event = REPLACE(event, '\"state\"', %s) WHERE task_id IN %s AND task_version = 2"
    await named_rows(platform_dsn, grow, '"result":"' + '\\"' * 125_000 + '","state"', tasks)
    await receiver.sql("INSERT INTO moods VALUES (%s, 'hangs')", tasks[-1])
    async with OrbitClient(settings.url, settings.credentials) as client:
        running = asyncio.create_task(replay_missing(client, settings))
        await eventually(lambda: orders(receiver), lambda stored: stored or running.done())
        running.cancel()
        with pytest.raises(asyncio.CancelledError):
            await running
        await receiver.sql("DELETE FROM moods")
        both = await asyncio.gather(replay_missing(client, settings), replay_missing(client, settings))
    assert 0 < sum(one.applied for one in both) < 7
    assert await orders(receiver) == dict.fromkeys(tasks, 1)
    assert {len(view["result"]) for view in await receiver.views()} == {250_002}
