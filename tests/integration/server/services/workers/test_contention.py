"""Claims of several nodes at the same tasks and keys: what they lock, and what they cost."""

import pytest

from orbit.protocol.json.values import new_id
from orbit.protocol.worker.attempt import Outcome
from orbit.server.records import claims as claim_sql
from orbit.server.records import searches as search_sql
from orbit.server.records.layout import table_name
from orbit.server.services.workers import ruling
from tests.integration.server.services.workers.test_search import (  # noqa: F401 - two are fixtures
    LASTING,
    ONE_KIND,
    SPREAD,
    fill,
    in_order,
    kinds,
    shop,
    statements,
    work_off,
)
from tests.support.database import admin
from tests.support.database.lanes import undone
from tests.support.platform.rows import sql
from tests.support.platform.workshop import report

pytestmark = pytest.mark.oceanbase

# ruff: noqa: F811 - the fixtures


async def claim_in(tx, hand):
    scope = ruling.Scope(hand.session.queue_id, LASTING)
    (claimed,) = await ruling.rule(tx, scope, [ruling.ClaimRequest(hand.platform, hand.session)])
    return [assignment.task.task_id for assignment in claimed.assignments]


@pytest.mark.not_on_oceanbase
@pytest.mark.parametrize("left", [0, 1, 5])
async def test_a_claim_only_keeps_the_locks_of_the_rows_that_it_takes(shop, platform, mysql, statements, left):
    """Another lock would hold up a report. One in a secondary index could deadlock with a cancellation."""
    await fill(shop, 4 + left, SPREAD)
    expected = await in_order(shop)
    hand = await shop.hire(capabilities=kinds(200), capacity=2)
    await work_off(hand, 2)
    other = await shop.through(platform).hire(capabilities=kinds(200), capacity=2)
    assert len(await other.claim()) == 2
    statements.clear()

    async def claim_and_list_locks(tx):
        return await claim_in(tx, hand), await admin.sql(
            mysql.admin,
            "SELECT index_name, lock_mode, lock_data FROM performance_schema.data_locks"
            f" JOIN performance_schema.threads USING (thread_id) WHERE processlist_id = {tx.connection_id}"
            f" AND object_name = '{table_name('tasks')}' AND lock_type = 'RECORD'",
        )

    taken, locks = await undone(shop.platform.pool, claim_and_list_locks)

    assert taken == expected[4:6]
    assert statements.count(claim_sql.LOCK_TASKS) == 1
    assert set(locks) == {("PRIMARY", "X,REC_NOT_GAP", f"'{name}'") for name in taken}


async def test_different_workers_in_one_group_do_not_get_the_same_task(shop):
    ids = [await shop.submit(handler="h001") for _ in range(3)]
    hands = [await shop.hire(capabilities=kinds(count), capacity=1) for count in (2, 3)]
    scope = ruling.Scope(shop.queue_id, LASTING)
    group = [ruling.ClaimRequest(shop.platform, hand.session) for hand in hands]

    claims = await shop.platform.write(lambda tx: ruling.rule(tx, scope, group))

    assert [assignment.task.task_id for claim in claims for assignment in claim.assignments] == ids[:2]


async def test_reports_start_other_tasks_without_a_search_while_many_wait_for_a_busy_key(shop, statements):
    await fill(shop, 100, ONE_KIND, seconds="-2")
    await shop.sql("UPDATE tasks SET concurrency_key = 'busy' WHERE queue_id = :id", id=shop.queue_id)
    await fill(shop, 50, ONE_KIND)
    expected = await in_order(shop)
    hand = await shop.hire(capabilities=kinds(1), capacity=2, concurrency_keys=True)
    holder, attempt = [assignment.attempt for assignment in await hand.claim()]
    await hand.start(holder)
    await hand.start(attempt)
    statements.clear()

    for task_id in expected[101:106]:
        attempt = (await hand.tell(report(attempt, Outcome.SUCCEEDED, start_next=True))).next.attempt
        assert attempt.task_id == task_id
    assert search_sql.SURVEY not in statements

    # The key's next task has kept its place, and a repeated report finds it again.
    last, message_id = report(holder, Outcome.SUCCEEDED, start_next=True), new_id()
    for _ in range(2):
        task = (await hand.tell(last, message_id)).next.task
        assert (task.task_id, task.concurrency_key, task.concurrency_token) == (expected[1], "busy", 2)


async def test_a_remembered_task_is_passed_over_if_another_has_taken_its_key(shop, platform):
    await shop.submit(handler="h100")
    await shop.submit(handler="h100", concurrency_key="k")
    plain = await shop.submit(handler="h100")
    await shop.submit(concurrency_key="k")
    hand = await shop.hire(capabilities=kinds(1), capacity=1, concurrency_keys=True)
    await work_off(hand, 1)
    await (await shop.through(platform).hire(concurrency_keys=True)).take()

    assert (await hand.take()).task_id == plain


async def test_a_claim_does_not_wait_for_a_locked_permit(shop, platform):
    hand = await shop.hire(concurrency_keys=True)
    await shop.submit(concurrency_key="k")
    await work_off(hand, 1)
    keyed, plain = await shop.submit(concurrency_key="k"), await shop.submit()

    async def while_locked(tx):
        await tx.fetch(sql("SELECT 1 FROM concurrency_permits WHERE queue_id = :id FOR UPDATE"), {"id": shop.queue_id})
        return await hand.take()

    assert (await undone(platform.pool, while_locked)).task_id == plain
    assert (await hand.take()).task_id == keyed
