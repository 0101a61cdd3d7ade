"""Old results and old tasks are removed while events arrive, and nothing is applied twice or reported as damage."""

from __future__ import annotations

import asyncio
import random
import signal
from datetime import UTC, datetime, timedelta
from typing import TYPE_CHECKING, Any

import pytest

from orbit.mysql.errors import NotCommitted
from receiver.core.inbox.outcome import Applied, EventConflict
from receiver.core.inbox.queue import InboxQueue
from receiver.core.quarantine.refusal import RefusedEvent
from receiver.core.quarantine.retry import retry_in_queue
from receiver.core.quarantine.rows import Quarantine
from receiver.core.records import event_sql
from receiver.core.repair import RepairRefused
from receiver.core.repair.discards import discard_events
from receiver.core.repair.verify.examine import find_faults
from receiver.core.repair.verify.reading import TableReader
from receiver.core.repair.verify.rebuild import rebuild_views
from receiver.core.repair.verify.rules import Scope
from receiver.core.retention import prune as module
from receiver.core.retention import removal
from receiver.core.retention.prune import PruneCounts, Pruner
from tests.support.processes.waiting import eventually
from tests.support.receiver.fixtures.database import NAME, PATIENT
from tests.support.receiver.fixtures.process import ReceiverProcess, message
from tests.support.wire.events import QUEUE, an_event, an_id

if TYPE_CHECKING:
    from orbit.mysql.dsn import DSN
    from tests.support.receiver.fixtures.database import ReceiverDatabase

LATER = datetime.now(UTC).replace(tzinfo=None) + timedelta(days=1)
"""Everything that the tests store is older than this."""


def pruner(dsn: DSN) -> Pruner:
    return Pruner(dsn, consumer_name=NAME, queue_id=QUEUE)


async def shortened(receiver: ReceiverDatabase, before: datetime = LATER, **given: Any) -> PruneCounts:
    async with pruner(receiver.dsns.run) as one:
        pruned = await one.prune_results(before, **{"without": (), "dry_run": False, **given})
    await unlocked(receiver)
    return pruned


async def unlocked(receiver: ReceiverDatabase) -> None:
    """Wait until the server has noticed that the session with the lock of `prune` has ended."""
    free = module._LOCK.text.replace("GET_LOCK", "IS_FREE_LOCK").replace(", 0)", ") AS free")
    await eventually(lambda: receiver.sql(free), lambda rows: rows[0]["free"])


async def problems(receiver: ReceiverDatabase) -> set[tuple[str, str | None]]:
    async with TableReader(receiver.dsns.run) as reader:
        return {
            (str(fault.problem), fault.event_id)
            for scope in await reader.scopes()
            async for faults in find_faults(reader, scope)
            for fault in faults
            if fault.problem != "two_ends"  # the tasks of these tests succeed again and again
        }


async def mended(receiver: ReceiverDatabase) -> tuple[int, int]:
    async with TableReader(receiver.dsns.run) as reader:
        return (await rebuild_views(reader, receiver.lane(), Scope(NAME, QUEUE)))[:2]


async def test_without_its_result_an_event_is_still_known_and_its_view_stays(receiver: ReceiverDatabase) -> None:
    store = receiver.store()
    first, second = an_event(1, result={"n": "x" * 500}), an_event(2, task_id=an_id(2, kind="c"))
    for event in (first, second):
        await store.apply(event)
    views = await receiver.views()
    would = await shortened(receiver, dry_run=True)
    assert (would.events, (await receiver.inbox())[0]["event"]) == (1, first.text)
    assert await shortened(receiver, without={first.event_id}) == PruneCounts()
    assert await shortened(receiver, datetime(2020, 1, 1)) == PruneCounts()  # noqa: DTZ001 - as MySQL has it
    pruned = await shortened(receiver)
    assert pruned == would
    assert (pruned.events, pruned.saved_bytes > 300) == (1, True)
    assert "xxx" not in (await receiver.inbox())[0]["event"]
    assert await shortened(receiver) == PruneCounts()

    # Orbit sends everything once more.
    known = Applied(applied=True, duplicate=True)
    assert [await receiver.store().apply(event) for event in (first, second)] == [known, known]
    with pytest.raises(EventConflict):
        await store.apply(an_event(1, result={"n": "y"}))
    assert await receiver.views() == views
    assert await problems(receiver) == set()


async def test_what_a_pruned_event_can_still_repair_is_repaired(receiver: ReceiverDatabase) -> None:
    await receiver.store().apply(an_event(1, result="kept"))
    await shortened(receiver)
    await receiver.sql("UPDATE receiver_task_views SET state = 'LOST'")
    assert await problems(receiver) == {("view_wrong", an_id(1))}
    assert await mended(receiver) == (1, 0)
    assert ((await receiver.view())["state"], (await receiver.view())["result"]) == ("SUCCEEDED", '"kept"')
    await receiver.sql("UPDATE receiver_task_views SET result = NULL")
    assert await mended(receiver) == (0, 1)
    await receiver.sql("UPDATE receiver_inbox SET event = REPLACE(event, 'SUCCEEDED', 'SUCCEEDEd')")
    assert await problems(receiver) == {("event_changed", an_id(1))}


@pytest.fixture
async def deleting(receiver: ReceiverDatabase) -> DSN:
    """An account that may also delete rows."""
    dsn = receiver.dsns.run
    await receiver.sql(f"GRANT DELETE ON `{dsn.database}`.* TO %s@'%%'", dsn.user)
    return dsn


async def test_old_tasks_go_with_all_their_rows_and_younger_ones_stay_whole(
    receiver: ReceiverDatabase, deleting: DSN
) -> None:
    store = receiver.store()
    events = [
        an_event(10 * task + version, task_id=an_id(task, kind="c"), version=version)
        for task in range(1, 6)
        for version in ((1, 3, 2) if task % 2 else (1,))
    ]
    for event in events:
        await store.apply(event)
    await receiver.sql("UPDATE receiver_inbox SET accepted_at = accepted_at - INTERVAL 90 DAY")
    await receiver.sql(
        "UPDATE receiver_task_views SET updated_at = updated_at - INTERVAL 90 DAY WHERE task_id <> %s",
        an_id(5, kind="c"),
    )
    async with pruner(deleting) as one:
        before = await one.cutoff(timedelta(days=30), None)
        assert (await one.prune_tasks(before, dry_run=True)).views == 4
        assert len(await receiver.views()) == 5
        removed = await one.prune_tasks(before, dry_run=False)
        assert (removed.events, removed.views) == (8, 4)
        assert await one.cutoff(timedelta(days=30), before - timedelta(days=1)) == before - timedelta(days=1)
    assert [view["task_id"] for view in await receiver.views()] == [an_id(5, kind="c")]
    assert await problems(receiver) == set()


async def test_a_refused_event_cannot_be_stored_twice_after_its_task_was_removed(
    receiver: ReceiverDatabase, deleting: DSN
) -> None:
    """The quarantine finds out from the inbox what has become of an event. `retry --all` tries what seems to wait."""
    stored, recorded, discarded = (an_event(number, task_id=an_id(number, kind="c")) for number in (1, 2, 3))
    waiting = an_event(2, task_id=an_id(2, kind="c"), result="other")
    store, quarantine = receiver.store(), Quarantine(receiver.lane(), consumer_name=NAME, queue_id=QUEUE)
    for number, event in enumerate((stored, waiting, discarded), 1):
        conflict = EventConflict(event.event_id, "0" * 64, event.sha256)
        await quarantine.keep(RefusedEvent.from_error(an_id(number, kind="d"), event, conflict.outcome, conflict))
    for event in (stored, recorded, discarded):
        await store.apply(event)
    await discard_events(quarantine, an_id(3, kind="d"))

    async with pruner(deleting) as one:
        assert (await one.prune_tasks(LATER, dry_run=False)).views == 2

    # The event that waits for a person is still compared with the one that was stored.
    assert [view["task_id"] for view in await receiver.views()] == [recorded.task_id]
    assert [entry.delivery_id for entry in await quarantine.list_open(10)] == [an_id(2, kind="d")]
    async with InboxQueue(store) as queue:
        assert await retry_in_queue(queue, quarantine, an_id(1, kind="d")) is None
        with pytest.raises(EventConflict):
            await retry_in_queue(queue, quarantine, an_id(2, kind="d"))


async def test_without_the_privilege_nothing_is_deleted(receiver: ReceiverDatabase) -> None:
    await receiver.store().apply(an_event(1))
    async with pruner(receiver.dsns.run) as one:
        with pytest.raises(NotCommitted) as raised:
            await one.prune_tasks(LATER, dry_run=False)
    assert raised.value.errno == 1142
    assert len(await receiver.views()) == 1


async def test_two_at_a_time_are_refused(receiver: ReceiverDatabase) -> None:
    await receiver.store().apply(an_event(1, result=1))
    lane = receiver.lane(times=PATIENT)
    await lane.read(lambda tx: tx.fetch(module._LOCK), budget_s=30)
    with pytest.raises(RepairRefused, match="is running"):
        await shortened(receiver)
    await lane.close()
    await unlocked(receiver)
    assert (await shortened(receiver)).events == 1


@pytest.mark.long
async def test_pruning_while_events_arrive_again_and_again(
    receiver: ReceiverDatabase, deleting: DSN, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Each event arrives twice, in any order, while results are removed in small batches. Each is applied once."""
    monkeypatch.setattr(removal, "BATCH_SIZE", 5)
    tasks, versions = 40, 3
    events = [
        an_event(versions * task + version, task_id=an_id(task, kind="c"), version=version + 1, result="x" * 99)
        for task in range(tasks)
        for version in range(versions)
    ] * 2
    random.Random(2).shuffle(events)
    waiting = iter(events)
    outcomes: list[Applied] = []

    async def write() -> None:
        store = receiver.queue()
        outcomes.extend([await store.apply(event) for event in waiting])

    removed = 0
    async with asyncio.TaskGroup() as group:
        writing = [group.create_task(write()) for _ in range(8)]
        while not all(task.done() for task in writing):
            removed += (await shortened(receiver)).events
            assert await problems(receiver) == set()
    removed += (await shortened(receiver)).events
    assert removed == tasks * versions
    assert sum(one.duplicate for one in outcomes) == len(events) // 2
    assert {(view["task_version"], view["result"]) for view in await receiver.views()} == {(versions, f'"{"x" * 99}"')}
    assert await problems(receiver) == set()


@pytest.mark.long
async def test_killed_in_the_middle_it_leaves_whole_events_and_the_next_run_does_the_rest(
    receiver: ReceiverDatabase,
) -> None:
    for number in range(1, 7):
        await receiver.store().apply(an_event(number, task_id=an_id(number, kind="c"), result="x" * 99))
    variables = {"ORBIT_RECEIVER_DSN": receiver.dsns.run.render()}
    async with ReceiverProcess(
        "prune", variables=variables, module="tests.support.receiver.programs.pause_maintenance"
    ) as process:
        await process.logged(message("in the middle"))
        process.send(signal.SIGKILL)
        assert (await process.ended())[0] == -signal.SIGKILL
    assert ["xxx" in row["event"] for row in await receiver.inbox()] == [False] * 2 + [True] * 4
    assert await problems(receiver) == set()
    await unlocked(receiver)
    assert (await shortened(receiver)).events == 4


@pytest.mark.long
async def test_a_check_finds_nothing_while_whole_tasks_go(
    receiver: ReceiverDatabase, deleting: DSN, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(removal, "BATCH_SIZE", 3)
    store = receiver.store()
    for number in range(90):
        await store.apply(an_event(number, task_id=an_id(number // 3, kind="c"), version=number % 3 + 1))
    async with pruner(deleting) as one, asyncio.TaskGroup() as group:
        removing = group.create_task(one.prune_tasks(LATER, dry_run=False))
        while not removing.done():
            assert await problems(receiver) == set()
            assert (await mended(receiver))[1] == 0
    assert await receiver.inbox() == await receiver.views() == []


async def test_its_statements_read_one_page_by_the_key(receiver: ReceiverDatabase) -> None:
    with_rows = (
        "INSERT INTO receiver_inbox WITH RECURSIVE n (i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < 900)"
        f" SELECT '{NAME}', '{QUEUE}', LPAD(HEX(i * 1000 + %s), 32, '0'), '{{}}', '', 1, NOW() FROM n"
    )
    for part in range(20):
        await receiver.sql(with_rows, part)
    await receiver.sql("ANALYZE TABLE receiver_inbox")
    given: dict[str, Any] = {"consumer_name": NAME, "queue_id": QUEUE, "before": LATER, "after": "0" * 32}
    ids = [f"{number:032X}" for number in range(1000, 1100)]
    given |= {"event_ids": ids, "task_ids": ids, "event_id": ids[0], "event": "", "event_sha256": ""}
    given |= {"all": False, "most": module.PAGE_SIZE}
    for statement, most in (
        (event_sql.PRUNABLE_PAGE, None), (event_sql.READ, 100), (event_sql.REMOVE_RESULT, 1),
        (event_sql.LOCK, 100), (event_sql.REMOVE, 100),
    ):  # fmt: skip
        sql = statement.sql({name: given[name] for name in set(statement.names)}).decode()
        (plan,) = await receiver.sql(f"EXPLAIN FORMAT=TRADITIONAL {sql.replace('%', '%%')}")
        assert (plan["key"], plan["type"]) == ("PRIMARY", "range"), (sql, plan)
        assert "filesort" not in (plan["Extra"] or ""), (sql, plan)
        assert most is None or plan["rows"] <= most, (sql, plan)
