"""The ledger: one transaction for a task's row, its event and the deliveries; and how its queries read."""

from __future__ import annotations

import json
from dataclasses import replace
from datetime import timedelta
from typing import TYPE_CHECKING, Any

import pytest

from orbit.mysql.errors import NotCommitted
from orbit.mysql.pool import LanePool
from orbit.mysql.statement import Statement
from orbit.protocol.errors import ApiError, ErrorCode
from orbit.protocol.events.event import Event
from orbit.protocol.http.tasks import OVER, EventType, TaskState
from orbit.protocol.json.values import new_id, parse_time
from orbit.server.decide.task import Change
from orbit.server.records import ledger, operations, queues, subscriptions, task_reads
from orbit.server.records.credentials import BY_TOKEN
from orbit.server.records.layout import PREFIX
from orbit.server.records.ledger import Ledger, TaskRow
from orbit.server.wake import Wake, subscription_key, task_key
from tests.support.database.lanes import closing, undone
from tests.support.platform.databases import fresh_platform
from tests.support.platform.rows import rows, sql

if TYPE_CHECKING:
    from collections.abc import AsyncIterator, Iterator

    from orbit.mysql.dsn import DSN
    from orbit.mysql.transaction import Transaction
    from orbit.sandbox import MySQLServer
    from tests.support.platform.nodes import Api, Node

pytestmark = [pytest.mark.older_mysql, pytest.mark.oceanbase]

BUDGET_S = 10.0
LARGE = '"' + "ä" * (125 * 1024) + '"'


async def write(node: Node, queue_id: str, task_id: str, *changes: Change) -> list[TaskRow]:
    """Write changes of one task, one transaction each; the rows in between."""
    written: list[TaskRow] = []
    for change in changes:

        async def work(tx: Transaction, change: Change = change) -> TaskRow:
            book = await Ledger.open(tx, node.platform.wake, queue_id)
            row = await book.lock_task(task_id)
            assert row is not None
            return await book.write(row, change)

        row = await node.platform.pool.run(work, budget_s=BUDGET_S)
        written.append(row)
    return written


LIVES = [
    Change(state=TaskState.LEASED, event_type=EventType.LEASED),
    Change(state=TaskState.RUNNING, event_type=EventType.STARTED),
    Change(state=TaskState.WAITING, event_type=EventType.REQUEUED, effect_uncertain=True),
    Change(
        state=TaskState.NEEDS_REVIEW,
        event_type=EventType.NEEDS_REVIEW,
        error_code="UNKNOWN_EFFECT",
        effect_uncertain=True,
    ),
    Change(state=TaskState.FAILED, event_type=EventType.FAILED, error_code="REJECTED", result=LARGE),
    Change(state=TaskState.SUCCEEDED, event_type=EventType.SUCCEEDED, result='{"n":18446744073709551617.10}'),
]


@pytest.mark.parametrize("change", LIVES, ids=lambda change: change.event_type.value)
async def test_every_kind_of_change_is_a_version_an_event_and_a_delivery(api: Api, node: Node, change: Change) -> None:
    subscription_id = (await api.subscribe(event_types=[change.event_type.value])).json()["subscription_id"]
    task_id = (await api.submit()).json()["task"]["task_id"]

    wake = node.platform.wake
    with wake.watch(subscription_key(subscription_id)) as consumer, wake.watch(task_key(task_id)) as producer:
        [row] = await write(node, api.queue_id, task_id, change)

    # Whoever waits for the end of the task is notified too.
    assert (consumer.notified, producer.notified) == (True, change.state in OVER)
    [(text,)] = await rows(node, "SELECT event FROM events WHERE task_id = :id AND task_version = 2", id=task_id)
    event = Event.parse(text.encode())
    assert event.text == text
    assert (event.event_type, event.state, event.task_version) == (change.event_type.value, change.state.value, 2)
    assert (event.result, event.error_code, event.effect_uncertain) == (
        change.result,
        change.error_code,
        change.effect_uncertain is True,
    )
    assert await rows(node, "SELECT COUNT(*) FROM deliveries WHERE subscription_id = :id", id=subscription_id) == [(1,)]
    shown = await api.http.get(f"/v1/tasks/{task_id}")
    assert shown.json()["state"] == change.state.value
    assert ("completed_at" in shown.json()) is (change.state in {TaskState.SUCCEEDED, TaskState.FAILED})
    assert ("available_at" in shown.json()) is (change.state is TaskState.WAITING)
    if change.result is not None:
        assert f'"result":{change.result}' in shown.text
    assert row["version"] == 2


async def test_the_row_that_the_ledger_gives_is_the_row_in_the_database(api: Api, node: Node) -> None:
    task_id = (await api.submit(latest_start_at="2030-01-01T00:00:00Z")).json()["task"]["task_id"]

    written = await write(node, api.queue_id, task_id, *LIVES)

    [stored] = await rows(node, "SELECT * FROM tasks WHERE task_id = :id", id=task_id)
    assert tuple(written[-1].values()) == stored
    versions = await rows(node, "SELECT task_version FROM events WHERE task_id = :id ORDER BY 1", id=task_id)
    assert versions == [(number,) for number in range(1, len(LIVES) + 2)]


async def test_the_times_of_a_tasks_versions_do_not_go_back(api: Api, node: Node) -> None:
    task = (await api.submit()).json()["task"]
    later = parse_time(task["created_at"], "created_at").replace(tzinfo=None) + timedelta(hours=1)
    await rows(node, "UPDATE tasks SET updated_at = :later WHERE task_id = :id", later=later, id=task["task_id"])

    cancelled = (await api.cancel(task["task_id"])).json()

    assert parse_time(cancelled["updated_at"], "updated_at").replace(tzinfo=None) == later
    [(text,)] = await rows(
        node, "SELECT event FROM events WHERE task_id = :id AND task_version = 2", id=task["task_id"]
    )
    assert json.loads(text)["occurred_at"] == cancelled["updated_at"]


async def test_a_transaction_that_ends_badly_leaves_nothing(api: Api, node: Node) -> None:
    await api.subscribe(event_types=["task.cancelled"])
    task_id = (await api.submit()).json()["task"]["task_id"]

    class ChangeOfMind(Exception):
        pass

    async def work(tx: Transaction) -> None:
        book = await Ledger.open(tx, Wake(), api.queue_id)
        row = await book.lock_task(task_id)
        assert row is not None
        await book.write(row, Change(state=TaskState.CANCELLED, event_type=EventType.CANCELLED))
        raise ChangeOfMind

    with pytest.raises(ChangeOfMind):
        await node.platform.pool.run(work, budget_s=BUDGET_S)

    assert await rows(node, "SELECT state, version FROM tasks WHERE task_id = :id", id=task_id) == [("WAITING", 1)]
    assert await rows(node, "SELECT COUNT(*) FROM events WHERE task_id = :id", id=task_id) == [(1,)]
    assert await rows(
        node,
        "SELECT COUNT(*) FROM deliveries JOIN subscriptions USING (subscription_id) WHERE queue_id = :id",
        id=api.queue_id,
    ) == [(0,)]


async def _cancel_under_a_limit(api: Api, task_id: str, dsn: DSN) -> None:
    """Write an event in a session whose queries give one row at most."""

    async def work(tx: Transaction) -> None:
        await tx.execute(sql("SET SESSION sql_select_limit = 1"))
        book = await Ledger.open(tx, Wake(), api.queue_id)
        row = await book.lock_task(task_id)
        assert row is not None
        await book.write(row, Change(state=TaskState.CANCELLED, event_type=EventType.CANCELLED))

    async with closing(LanePool(dsn, 1, name="cut")) as pool:
        await pool.run(work, budget_s=BUDGET_S)


async def test_no_event_misses_a_subscription(
    api: Api, node: Node, platform_dsn: DSN, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Something between us and MySQL may change a session's variables behind our back."""
    for _ in range(2):
        assert (await api.subscribe()).status_code == 201
    task_id = (await api.submit()).json()["task"]["task_id"]
    await _cancel_under_a_limit(api, task_id, platform_dsn)
    delivered = "SELECT COUNT(*) FROM deliveries JOIN subscriptions USING (subscription_id) WHERE queue_id = :id"
    assert await rows(node, delivered, id=api.queue_id) == [(2,)]

    # Where the queue's row counts another number than was seen, all are read again, and it is proved that all came.
    task_id = (await api.submit()).json()["task"]["task_id"]
    lock = ledger._LOCK_QUEUE
    one_less = ("unlocked.subscriptions", "unlocked.subscriptions - 1")
    for_oceanbase = lock.oceanbase_text and lock.oceanbase_text.replace(*one_less)
    outdated = replace(lock, text=lock.text.replace(*one_less), oceanbase_text=for_oceanbase)
    monkeypatch.setattr(ledger, "_LOCK_QUEUE", outdated)
    with pytest.raises(NotCommitted, match="the server did not return all rows"):
        await _cancel_under_a_limit(api, task_id, platform_dsn)
    assert (await api.http.get(f"/v1/tasks/{task_id}")).json()["state"] == "WAITING"


async def test_a_row_that_was_not_locked_is_not_written(api: Api, node: Node) -> None:
    task_id = (await api.submit()).json()["task"]["task_id"]
    change = Change(state=TaskState.CANCELLED, event_type=EventType.CANCELLED)

    async def work(tx: Transaction) -> None:
        book = await Ledger.open(tx, Wake(), api.queue_id)
        row = await book.lock_task(task_id)
        assert row is not None
        await book.write(row | {"version": 7}, change)

    with pytest.raises(RuntimeError, match="without a lock"):
        await node.platform.pool.run(work, budget_s=BUDGET_S)


async def test_there_is_no_ledger_of_a_queue_that_is_not_there(node: Node) -> None:
    async def work(tx: Transaction) -> None:
        await Ledger.open(tx, Wake(), new_id())

    with pytest.raises(ApiError) as caught:
        await node.platform.pool.run(work, budget_s=BUDGET_S)
    assert caught.value.code is ErrorCode.NOT_FOUND


FILL = [
    "INSERT INTO namespaces SELECT LPAD(i, 32, 'a'), CONCAT('n', i), UTC_TIMESTAMP(6) FROM numbers WHERE i < 50",
    (
        "INSERT INTO queues (queue_id, namespace_id, environment, name, created_at)"
        " SELECT LPAD(i, 32, 'a'), LPAD(i MOD 50, 32, 'a'), 'test', CONCAT('q', i),"
        " UTC_TIMESTAMP(6) FROM numbers"
    ),
    (
        "INSERT INTO credentials SELECT LPAD(i, 32, 'a'), REPEAT('a', 32), LPAD(i MOD 50, 32, 'a'), LPAD(i, 32, 'a'),"
        " SHA2(i, 256), 'tasks:read', UTC_TIMESTAMP(6), NULL FROM numbers"
    ),
    (
        "INSERT INTO subscriptions (subscription_id, namespace_id, application_id, queue_id, event_types,"
        " enabled, window_size, attempt_budget, created_at, updated_at)"
        " SELECT LPAD(i, 32, 'a'), LPAD(i MOD 50, 32, 'a'), REPEAT('a', 32), LPAD(i, 32, 'a'),"
        " 'task.cancelled', 1, 64, 10, UTC_TIMESTAMP(6), UTC_TIMESTAMP(6) FROM numbers"
    ),
    (
        "INSERT INTO operations SELECT LPAD(i MOD 50, 32, 'a'), REPEAT('a', 32), 'tasks.submit', CONCAT('k', i),"
        " SHA2(i, 256), LPAD(i, 32, 'a'), UTC_TIMESTAMP(6) FROM numbers"
    ),
]


@pytest.fixture(scope="module")
def plans_dsn(mysql: MySQLServer) -> Iterator[DSN]:
    """The plans depend on the rows, so the other tests must not write here."""
    with fresh_platform(mysql) as dsn:
        yield dsn


@pytest.fixture(scope="module")
async def filled(plans_dsn: DSN) -> AsyncIterator[LanePool]:
    """A platform database with a thousand rows of everything that is looked up."""
    numbers = "WITH RECURSIVE numbers (i) AS (SELECT 0 UNION ALL SELECT i + 1 FROM numbers WHERE i < 999) "

    async def fill(tx: Transaction) -> None:
        for statement in FILL:
            head, _, tail = statement.partition(" SELECT ")
            await tx.execute(sql(f"{head} {numbers} SELECT {tail}"))

    async def analyze(tx: Transaction) -> None:
        await tx.fetch(sql("ANALYZE TABLE namespaces, queues, credentials, subscriptions, operations"))

    async with closing(LanePool(plans_dsn, 1, name="plans")) as pool:
        await pool.run(fill, budget_s=BUDGET_S)
        await undone(pool, analyze)
        yield pool


ID = "a" * 32
NAMESPACE = "a" * 31 + "1"
PLANS: list[tuple[str, Statement, dict[str, Any], dict[str, tuple[str, int]]]] = [
    ("authenticate", BY_TOKEN, {"digests": ["0" * 64]}, {"credentials": ("uq_credentials_token", 1)}),
    ("look for a queue", queues.EXISTS, {"queue_id": ID, "namespace_id": ID}, {"queues": ("PRIMARY", 1)}),
    ("read a queue", queues.READ, {"queue_id": ID}, {"queues": ("PRIMARY", 1), "namespaces": ("PRIMARY", 1)}),
    ("open a ledger", ledger._LOCK_QUEUE, {"queue_id": ID}, {"queues": ("PRIMARY", 1)}),
    ("subscribers", ledger._SUBSCRIBERS, {"queue_id": ID}, {"subscriptions": ("ix_subscriptions_open", 2)}),
    ("lock a task", ledger._LOCK_TASK, {"task_id": ID}, {"tasks": ("PRIMARY", 1)}),
    ("read a task", task_reads.TASK, {"task_id": ID}, {"tasks": ("PRIMARY", 1)}),
    ("read outlines", task_reads.OUTLINES, {"task_ids": [ID, NAMESPACE]}, {"tasks": ("PRIMARY", 2)}),
    (
        "read tasks",
        task_reads.TASKS,
        {"namespace_id": ID, "application_id": ID, "task_ids": [ID, NAMESPACE]},
        {"tasks": ("PRIMARY", 2)},
    ),
    (
        "sizes of tasks",
        task_reads.SIZES,
        {"namespace_id": ID, "application_id": ID, "task_ids": [ID, NAMESPACE]},
        {"tasks": ("PRIMARY", 2)},
    ),
    (
        "find receipts",
        operations.KNOWN,
        {"namespace_id": ID, "application_id": ID, "kind": "tasks.submit", "keys": ["a", "b"]},
        {"operations": ("PRIMARY", 2)},
    ),
    (
        "read a receipt",
        operations.RECEIPT,
        {"namespace_id": ID, "application_id": ID, "kind": "tasks.submit", "operation_key": "a"},
        {"operations": ("PRIMARY", 1)},
    ),
    ("read a subscription", subscriptions.READ, {"subscription_id": ID}, {"subscriptions": ("PRIMARY", 1)}),
    (
        "count subscriptions",
        subscriptions.COUNT,
        {"namespace_id": NAMESPACE},
        {"subscriptions": ("ix_subscriptions_owner", 64)},
    ),
    (
        "list subscriptions",
        subscriptions.LIST,
        {"namespace_id": NAMESPACE, "application_id": ID, "queue_id": ID},
        {"subscriptions": ("ix_subscriptions_owner ix_subscriptions_queue", 64)},
    ),
]


@pytest.mark.not_on_oceanbase
@pytest.mark.parametrize(("what", "statement", "parameters", "expected"), PLANS, ids=[plan[0] for plan in PLANS])
async def test_a_lookup_reads_by_its_index(
    filled: LanePool,
    what: str,
    statement: Statement,
    parameters: dict[str, Any],
    expected: dict[str, tuple[str, int]],
) -> None:
    explain = Statement(
        "EXPLAIN FORMAT=TRADITIONAL " + statement.text, statement.names, statement.constants, statement.converters
    )

    async def work(tx: Transaction) -> list[tuple[Any, ...]]:
        return await tx.fetch(explain, parameters)

    for row in await filled.read(work, budget_s=BUDGET_S):
        table, key, read, extra = row[2], row[6], row[9], row[11]
        if table is None:
            # A row looked up by a whole primary or unique key is read while planning; here there is none.
            assert extra in {"no matching row in const table", "Not optimized, outer query is empty"}
            assert all(index in {"PRIMARY", "uq_credentials_token"} for index, _ in expected.values()), what
            continue
        indexes, at_most = expected[table.removeprefix(PREFIX)]
        assert key in indexes.split(" "), what
        assert read <= at_most, what
