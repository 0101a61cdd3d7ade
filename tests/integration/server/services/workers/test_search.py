"""Workers with many capabilities: the order of their tasks, and what MySQL reads for them."""

import random
from dataclasses import replace

import pytest

from orbit.mysql.statement import Statement
from orbit.mysql.transaction import Transaction
from orbit.protocol.limits import Limits
from orbit.protocol.worker.frames import Capability
from orbit.server.records import claims as claim_sql
from orbit.server.records import searches as search_sql
from orbit.server.records.layout import table_name
from orbit.server.services.workers import ruling
from orbit.server.services.workers.assignments import NextClaim
from orbit.server.services.workers.search import Search
from tests.support.database.lanes import undone
from tests.support.platform.deliveries import open_node
from tests.support.platform.handoff import idle
from tests.support.platform.rows import sql
from tests.support.platform.workshop import Workshop

pytestmark = [pytest.mark.older_mysql, pytest.mark.oceanbase]

# A shortlist lasts until it is used up, so that no test depends on the machine's speed.
LASTING = Limits(node_poll_s=3_600, node_rest_s=3_600)
FILL = (
    "INSERT INTO tasks (task_id, namespace_id, application_id, queue_id, handler, handler_version, payload_version,"
    " payload, recovery_safety, task_timeout_ms, retry_max_attempts, retry_initial_delay_ms, retry_max_delay_ms,"
    " attempt_timeout_ms, priority, state, version, attempt_count, effect_uncertain, available_at, deadline_at,"
    " created_at, updated_at, operation_key)"
    " WITH digits (d) AS (VALUES ROW(0), ROW(1), ROW(2), ROW(3), ROW(4), ROW(5), ROW(6), ROW(7), ROW(8), ROW(9)),"
    " numbers (i) AS (SELECT a.d + 10 * b.d + 100 * c.d + 1000 * e.d + 10000 * f.d"
    "  FROM digits a, digits b, digits c, digits e, digits f)"
    " SELECT LEFT(SHA2(CONCAT(UUID(), i), 256), 32), REPEAT('a', 32), REPEAT('a', 32), :queue,"
    " CONCAT('h', LPAD({number}, 3, '0'), :suffix), :version, 'v1', '{{}}', 'RECONCILE_ONLY', 1, 1, 1, 1, 60000,"
    " {priority}, 'WAITING', 1, 0, 0, UTC_TIMESTAMP(6) + INTERVAL {seconds} SECOND + INTERVAL i MICROSECOND,"
    " UTC_TIMESTAMP(6) + INTERVAL 1 DAY, UTC_TIMESTAMP(6), UTC_TIMESTAMP(6), 'key' FROM numbers WHERE i < :count"
)
LOCKS = claim_sql.LOCK_TASKS, claim_sql.LOCK_TASKS_ON_OCEANBASE
ONE_KIND, SPREAD, IN_BURSTS = "100", "2 * MOD(CRC32(i), 100)", "2 * (i DIV 20)"


def kinds(count):
    numbers = range(count) if count > 1 else [100]
    return tuple(Capability(handler=f"h{one:03}", handler_version="v1", payload_version="v1") for one in numbers)


async def fill(shop, count, number, *, suffix="", version="v1", priority="0", seconds="-1"):
    text = FILL.format(number=number, priority=priority, seconds=seconds)
    await shop.sql(text, queue=shop.queue_id, count=count, suffix=suffix, version=version)


@pytest.fixture
async def shop(platform_dsn):
    """Its node has one connection that reads and one that writes, so their counters have everything."""
    node = open_node(platform_dsn, lanes=1, limits=LASTING)
    yield await Workshop.open(node, platform_dsn)
    await node.pool.close()


async def reads(shop):
    """All reads of the node so far, also those of temporary tables."""

    async def work(tx):
        return await tx.fetch(Statement("SHOW SESSION STATUS LIKE 'Handler_read%%'"))

    pool = shop.platform.pool
    rows = await pool.read(work, budget_s=30) + await undone(pool, work)
    return sum(int(count) for _, count in rows)


async def work_off(hand, count):
    """Claim, start and finish at least so many tasks. Return their ids."""
    known, done = await hand.look(), []
    while len(done) < count:
        claimed = await hand.ask_in_group(known)
        if not claimed.assignments and claimed.then is NextClaim.AT_ONCE:  # another node has used up the shortlist
            claimed = await hand.ask_in_group(known)
        assert claimed.assignments
        for one in claimed.assignments:
            await hand.start(one.attempt)
            await hand.finish(one.attempt)
            done.append(one.task.task_id)
    return done


async def cost(shop, platform_dsn, capabilities, number, capacity, *, foreign=0):
    """The reads for each task of a backlog in a new queue, in sixteen claims, of which the first has no shortlist."""
    shop = await Workshop.open(shop.platform, platform_dsn)
    await fill(shop, 2_000, number)
    for _ in range(foreign // 2_000):
        await fill(shop, 2_000, ONE_KIND, suffix="-other", seconds="-100")
    hand = await shop.hire(capabilities=kinds(capabilities), capacity=capacity, concurrency_keys=True)
    await work_off(hand, 1)
    hand.session.backlog.shortlist.clear()
    before = await reads(shop)
    done = await work_off(hand, 16 * capacity)
    return (await reads(shop) - before) / len(done)


@pytest.mark.long
@pytest.mark.parametrize(
    ("number", "capacity", "foreign"),
    [
        (ONE_KIND, 1, 2_000),
        (SPREAD, 1, 2_000),
        *(
            pytest.param(number, capacity, foreign, marks=[pytest.mark.long, pytest.mark.not_on_oceanbase])
            for number in (ONE_KIND, SPREAD, IN_BURSTS)
            for capacity, foreign in ((1, 0), (8, 50_000), (16, 0))
        ),
    ],
)
async def test_200_capabilities_add_less_than_100_reads_to_a_task(shop, platform_dsn, number, capacity, foreign):
    one = await cost(shop, platform_dsn, 1, ONE_KIND, capacity)
    many = await cost(shop, platform_dsn, 200, number, capacity, foreign=foreign)
    assert many < one + 100


@pytest.mark.parametrize("other", [{"suffix": "-other"}, {"version": "v0"}], ids=["handler", "version"])
async def test_an_idle_worker_with_200_capabilities_is_as_cheap_beside_a_backlog_of_others(shop, other):
    await fill(shop, 2_000, ONE_KIND, **other)
    costs = {}
    for count in (1, 200):
        hand = await shop.hire(capabilities=kinds(count), concurrency_keys=True)
        assert await hand.claim() == []
        before = await reads(shop)
        assert await hand.claim() == []
        async with idle(hand) as handed:
            task_id = await shop.submit(handler="h100")
        assert [one.task.task_id for one, _ in handed] == [task_id]
        costs[count] = await reads(shop) - before
    assert costs[200] <= 2 * costs[1]


async def in_order(shop):
    """The worker's tasks that are due, in the documented order."""
    rows = await shop.sql(
        "SELECT task_id FROM tasks WHERE queue_id = :queue AND state = 'WAITING' AND available_at <= UTC_TIMESTAMP(6)"
        " AND LENGTH(handler) = 4 AND handler_version = 'v1' ORDER BY"
        " LEAST(9, priority + TIMESTAMPDIFF(SECOND, available_at, UTC_TIMESTAMP(6)) DIV 30) DESC,"
        " available_at, task_id",
        queue=shop.queue_id,
    )
    return [task_id for (task_id,) in rows]


@pytest.mark.long
@pytest.mark.parametrize("seed", range(4))
async def test_the_order_holds_across_kinds_priorities_and_nodes(shop, platform, seed):
    chance = random.Random(seed)
    number = f"MOD(CRC32(i + {seed}), {[2, 5, 30, 100][seed]})"
    # Each has just gained a step of priority, so none gains another during the test.
    await fill(shop, 90, number, priority="MOD(CRC32(i), 7) DIV 3", seconds="-1 - 30 * MOD(i, 3)")
    await fill(shop, 40, number, priority="9", seconds="3600")
    await fill(shop, 40, number, suffix="-other")
    await fill(shop, 40, "1", version="v0")
    hands = [await one.hire(capabilities=kinds(200)) for one in (shop, shop.through(platform))]
    sequence = 1
    while expected := await in_order(shop):
        hand, sequence = chance.choice(hands), sequence + 1
        await hand.announce(chance.choice([1, 3, 16]), sequence=sequence)
        done = await work_off(hand, 1)
        assert done == expected[: len(done)]
        if chance.random() < 0.5:
            await shop.through(platform).submit(handler=f"h{chance.randrange(200):03}")
    assert [await hand.claim() for hand in hands] == [[], []]


@pytest.mark.parametrize("key", [{}, {"concurrency_key": "k"}], ids=["plain", "keyed"])
async def test_a_higher_priority_overtakes_a_backlog_of_many_kinds(shop, key):
    await fill(shop, 200, SPREAD)
    hand = await shop.hire(capabilities=kinds(200), capacity=1, concurrency_keys=True)
    await work_off(hand, 2)

    urgent = await shop.submit(handler="h199", priority=5, **key)

    assert await work_off(hand, 1) == [urgent]


async def test_a_higher_priority_from_another_node_overtakes_when_the_shortlist_is_over(shop, platform):
    await fill(shop, 200, SPREAD)
    hand = await shop.hire(capabilities=kinds(200), capacity=1)
    await work_off(hand, 2)
    urgent = await shop.through(platform).submit(handler="h199", priority=5)

    hand.session.backlog.shortlist.searched_at -= LASTING.node_poll_s

    assert await work_off(hand, 1) == [urgent]


async def test_a_claim_passes_over_the_first_tasks_if_others_have_locked_them(shop, platform):
    await fill(shop, 200, SPREAD)
    hand = await shop.hire(capabilities=kinds(200), capacity=1)
    expected = await in_order(shop)

    async def while_locked(tx):
        for task_id in expected[:8]:
            await tx.fetch(sql("SELECT 1 FROM tasks WHERE task_id = :id FOR UPDATE"), {"id": task_id})
        return await hand.claim()

    (assignment,) = await undone(platform.pool, while_locked)

    assert assignment.task.task_id == expected[8]


@pytest.fixture
def statements(monkeypatch):
    """The statements of all calls of `fetch` and `together`."""
    sent, fetch, together = [], Transaction.fetch, Transaction.together

    def record_one(tx, statement, *parameters):
        sent.append(statement)
        return fetch(tx, statement, *parameters)

    def record_several(tx, *questions, **options):
        sent.extend(statement for statement, _ in questions)
        return together(tx, *questions, **options)

    monkeypatch.setattr(Transaction, "fetch", record_one)
    monkeypatch.setattr(Transaction, "together", record_several)
    return sent


@pytest.mark.long
@pytest.mark.parametrize("number", [ONE_KIND, SPREAD, IN_BURSTS])
async def test_one_search_serves_many_claims_while_tasks_of_the_same_priority_arrive(shop, statements, number):
    await fill(shop, 500, number, priority="4")
    hand = await shop.hire(capabilities=kinds(200), capacity=1, concurrency_keys=True)
    expected = await in_order(shop)

    for task_id in expected[:25]:
        assert await work_off(hand, 1) == [task_id]
        await shop.submit(handler="h100", priority=4)

    assert statements.count(search_sql.SURVEY) == 1
    assert sum(map(statements.count, LOCKS)) == 25


async def test_a_claim_does_not_try_each_task_that_another_node_has_taken(shop, platform, statements):
    await fill(shop, 200, SPREAD)
    hand = await shop.hire(capabilities=kinds(200), capacity=1)
    expected = await in_order(shop)
    await work_off(hand, 1)
    await work_off(await shop.through(platform).hire(capabilities=kinds(200), capacity=7), 7)
    statements.clear()

    assert await work_off(hand, 1) == [expected[8]]
    assert sum(map(statements.count, LOCKS)) == 1


async def test_the_task_of_a_claim_that_is_rolled_back_stays_first(shop):
    await fill(shop, 200, SPREAD)
    hand = await shop.hire(capabilities=kinds(200), capacity=1)
    expected = await in_order(shop)
    scope, group = ruling.Scope(shop.queue_id, LASTING), [ruling.ClaimRequest(shop.platform, hand.session)]

    await undone(shop.platform.pool, lambda tx: ruling.rule(tx, scope, group))

    assert await work_off(hand, 1) == expected[:1]


async def test_a_higher_priority_that_is_accepted_during_a_search_overtakes_its_result(shop, platform):
    await fill(shop, 5, SPREAD)
    hand = await shop.hire(capabilities=kinds(200), capacity=1)

    async def search_around_a_submission(tx):
        search = Search(LASTING, hand.session, 5)
        answers = await tx.together(*search.questions)
        task_id = await shop.submit(handler="h199", priority=5)
        await search.finish(tx, answers, 1)
        return task_id

    urgent = await platform.pool.read(search_around_a_submission, budget_s=30)

    assert await work_off(hand, 1) == [urgent]


async def test_claims_in_one_group_share_a_search_of_many_kinds(shop):
    await fill(shop, 200, SPREAD)
    hands = [await shop.hire(capabilities=kinds(200), capacity=capacity) for capacity in (3, 5)]
    expected = await in_order(shop)
    scope = ruling.Scope(shop.queue_id, LASTING)
    group = [ruling.ClaimRequest(shop.platform, hand.session) for hand in hands]

    claims = await shop.platform.pool.run(lambda tx: ruling.rule(tx, scope, group), budget_s=30)

    assert [[one.task.task_id for one in claim.assignments] for claim in claims] == [expected[:3], expected[3:8]]


@pytest.mark.parametrize("backlog", [0, 200])
async def test_tasks_with_keys_are_found_among_many_kinds(shop, backlog):
    await fill(shop, backlog, SPREAD, seconds="3600")
    hand = await shop.hire(capabilities=kinds(200), concurrency_keys=True)
    assert await hand.claim() == []
    ids = [await shop.submit(handler=name, concurrency_key=key) for name, key in (("h001", "a"), ("h002", "b"))]
    await shop.submit(handler="h003", concurrency_key="a")
    ids.append(await shop.submit(handler="h004"))

    assert [one.task.task_id for one in await hand.claim()] == ids


@pytest.mark.not_on_oceanbase
@pytest.mark.older_mysql(ci=True)
async def test_the_searches_read_their_indexes_in_order(shop):
    await fill(shop, 2_000, SPREAD)
    kind, queue = ("h100", "v1", "v1"), {"queue_id": shop.queue_id}

    async def plan(statement, parameters):
        explain = replace(statement, text="EXPLAIN FORMAT=TRADITIONAL " + statement.text.lstrip())
        rows = await undone(shop.platform.pool, lambda tx: tx.fetch(explain, parameters))
        return [(row[4], row[6], "filesort" in (row[11] or "")) for row in rows if row[2] == table_name("tasks")]

    for count in (1, 500):
        ranges = [(f"h{one:03}", f"h{one:03}a") for one in range(count)]
        assert await plan(*search_sql.page(shop.queue_id, ranges, 32)) == [("range", "ix_tasks_dispatch", False)]
    by_line = ("ref", "ix_tasks_dispatch", False)
    lines = {"lines": search_sql.lines_text([(kind, 0)]), "first": 3, "now": "2100-01-01"}
    assert await plan(search_sql.LINES, queue | lines) == [by_line]
    survey = await plan(search_sql.SURVEY, queue | {"capabilities": search_sql.capabilities_text([kind])})
    assert sorted(survey) == [by_line, by_line, ("ref", "ix_tasks_turn", False)]
