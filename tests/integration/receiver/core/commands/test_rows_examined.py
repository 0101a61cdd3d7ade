"""What commands read does not grow with the inbox, and tables without the indexes give the same answers."""

import asyncio
from contextlib import asynccontextmanager, closing
from datetime import UTC, datetime, timedelta
from unittest.mock import patch

import pytest

from orbit.mysql.statement import Statement
from orbit.protocol.json.values import new_id
from orbit.runtime import lease_clock
from orbit.sandbox.mysql.server import admin_cursor
from orbit.sdk import OrbitClient, ReplaySource
from receiver.cli.commands.status import collect_status
from receiver.cli.commands.tail import Tail
from receiver.core.handler.call import Handler
from receiver.core.inbox.queue import InboxQueue
from receiver.core.inbox.unchecked import UncheckedStore
from receiver.core.records.queries import Queries
from receiver.core.repair.reprocess.index import SubjectIndex
from receiver.core.repair.reprocess.run import ReprocessRun
from receiver.core.repair.verify.reading import TableReader
from receiver.core.repair.verify.rebuild import rebuild_views
from receiver.core.settings import load_consume_settings
from receiver.testing import QUEUE_ID, make_event
from tests.support.database import admin
from tests.support.receiver.fixtures.process import cancelled_task

TASK = "c" * 32


@asynccontextmanager
async def examined(dsn, counts, name, tables=(" receiver_inbox", " receiver_task_views")):
    """Repeat the block's SELECTs of some tables in a session whose counters can be read."""
    with patch.object(Statement, "sql", autospec=True, side_effect=Statement.sql) as sent:
        yield
    texts = [Statement.sql(*call.args).decode() for call in sent.call_args_list]
    async with admin.session(dsn) as session:
        for text in texts:
            if text.startswith("SELECT") and any(table in text for table in tables):
                before = await reads(session)
                await session.sql(text)
                counts[name] = counts.get(name, 0) + await reads(session) - before


async def reads(session):
    return sum(int(value) for _, value in await session.sql("SHOW SESSION STATUS LIKE 'Handler_read%'"))


async def nothing(transaction, event):
    pass


@pytest.mark.long
async def test_the_cost_follows_the_work(receiver, variables):
    # As after a dump and its restore, for which the server writes the expression of by_task in its own way.
    (shown,) = await receiver.sql("SHOW CREATE TABLE receiver_inbox")
    await receiver.sql("DROP TABLE receiver_inbox")
    await receiver.sql(shown["Create Table"])
    settings, lane = load_consume_settings(variables), receiver.lane()
    queue_id, store = settings.credentials.queue_id, UncheckedStore(lane, **settings.scope)
    # The last event to arrive has the lowest id, and its result names another task.
    late = make_event({"task_id": "d" * 32}, queue_id=queue_id, task_id=TASK, task_version=2, event_id="0" * 31 + "1")
    await store.apply(make_event(1, queue_id=queue_id, task_id=TASK))
    await store.apply(late)

    def grow(count):
        events = [make_event(1, queue_id=queue_id) for _ in range(count)]
        key, old = (settings.consumer_name, queue_id), "2020-01-01"
        with admin_cursor(receiver.dsns.admin) as cursor:
            for table, rows in (
                ("inbox", [(*key, one.event_id, one.text, one.sha256, 1, old) for one in events]),
                ("task_views", [(*key, one.task_id, 1, one.event_id, one.state, "1", 1, old, old) for one in events]),
            ):
                cursor.executemany(f"INSERT INTO receiver_{table} VALUES ({', '.join(['%s'] * len(rows[0]))})", rows)
                cursor.execute(f"ANALYZE TABLE receiver_{table}")

    async def measure(name):
        counts = {}
        await receiver.sql("DELETE FROM receiver_task_views WHERE task_id = %s", TASK)
        queries = Queries(lane, **settings.scope)
        async with (
            examined(receiver.dsns.admin, counts, "rebuild-view"),
            TableReader(settings.dsn, task_id=TASK) as reader,
        ):
            await rebuild_views(reader, lane, *await reader.scopes())
        assert (await queries.view(TASK))[1:4] == (2, late.event_id, 2)
        async with examined(receiver.dsns.admin, counts, "status"):
            assert (await collect_status(settings, None))["stored_last_24_h"] == 2
        async with examined(receiver.dsns.admin, counts, "tail"):
            assert [one.event_id for one in (await Tail(queries).poll(1))[0]] == [late.event_id]
        with closing(SubjectIndex()) as index:
            run = ReprocessRun(lane, index, settings.scope, name, Handler(nothing))
            await run.read_inbox(await run.begin(), lambda _: None)
            async with examined(receiver.dsns.admin, counts, "reprocess"):
                assert (await run.step()).processed
        return counts

    await asyncio.to_thread(grow, 400)
    small = await measure("small")
    await asyncio.to_thread(grow, 1200)
    large = await measure("large")
    assert all(large[name] <= small[name] + 20 for name in small), (small, large)


@pytest.mark.long
async def test_reprocess_reads_a_few_rows_for_each_event_also_if_they_are_recent(receiver, monkeypatch):
    # A batch that is cut short reads its other rows again, so the count would follow the machine's load.
    monkeypatch.setattr("receiver.core.repair.reprocess.run.HOLD_TARGET_S", float("inf"))
    lane, counts, scope = receiver.lane(), {}, {"consumer_name": "view", "queue_id": QUEUE_ID}
    for size, more in ((300, 300), (3000, 2700)):
        async with InboxQueue(UncheckedStore(lane, **scope)) as queue:
            await asyncio.gather(*(queue.apply(make_event(1), deadline=lease_clock.now() + 600) for _ in range(more)))
        await receiver.sql("ANALYZE TABLE receiver_inbox")
        with closing(SubjectIndex()) as index:
            run = ReprocessRun(lane, index, scope, str(size), Handler(nothing))
            async with examined(receiver.dsns.admin, counts, size):
                await run.read_inbox(await run.begin(), lambda _: None)
                while not (await run.step()).finished:
                    pass
    print(counts)
    assert all(size <= count <= 4 * size for size, count in counts.items()), counts


@pytest.mark.long
async def test_a_replay_of_the_last_moment_does_not_read_what_is_older(variables, api, platform_dsn):
    counts, subscription_id, old = {}, variables["ORBIT_SUBSCRIPTION_ID"], "'2020-01-01'"
    for size, more in ((200, 200), (2000, 1800)):
        for _ in range(more // 100):
            made = await api.submit_many(*((new_id(), api.task()) for _ in range(100)))
            await asyncio.gather(*(api.cancel(one["accepted"]["task"]["task_id"]) for one in made))
        await admin.sql(platform_dsn, f"UPDATE deliveries SET state = 'ACKED', created_at = {old}")
        await admin.sql(platform_dsn, f"UPDATE events SET occurred_at = {old}")
        await admin.sql(platform_dsn, "ANALYZE TABLE deliveries, events")
        await cancelled_task(api)
        async with (
            OrbitClient.from_environment(variables) as client,
            examined(platform_dsn, counts, size, (" deliveries",)),
        ):
            since = datetime.now(UTC) - timedelta(minutes=5)
            page = await client.list_replay(subscription_id, source=ReplaySource.SUBSCRIBED, since=since)
        assert (len(page.entries), page.total) == (1, 1)
    print(counts)
    assert 0 < counts[200] <= counts[2000] <= counts[200] + 20, counts
