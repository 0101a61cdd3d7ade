"""What joins read depends on their own sizes, and not on those of the tables."""
# ruff: noqa: F811 - fixtures

import time
from contextlib import asynccontextmanager
from functools import partial
from unittest.mock import patch

import pytest

from orbit.mysql.statement import Statement
from orbit.protocol.json.values import new_id
from receiver.app.revoked import RevocationLookup, RevocationReader
from receiver.core.handler.call import Handler
from receiver.core.inbox.calls.run import HandlerCalls
from receiver.core.inbox.unchecked import UncheckedStore
from receiver.core.records.access import LONG_AGO, RowReader
from receiver.core.records.join_states import after_join_id
from receiver.core.settings import DEFAULT_NAME
from receiver.flows import repairs
from receiver.flows.records import blocked
from receiver.flows.records.joins import lookups
from receiver.outbox.records import claims
from receiver.outbox.records.inserts import query_for_keys
from receiver.outbox.records.revocations import make_target
from receiver.testing import make_event
from receiver.testing.results import QUEUE_ID
from tests.support.receiver.fixtures.joins import RELEASED, app, flows, step, task  # noqa: F401

pytestmark = [pytest.mark.long, pytest.mark.older_mysql]

ROWS = 100_000
DIGITS = "(" + " UNION ALL ".join(f"SELECT {digit} AS d" for digit in range(10)) + ")"
NUMBERS = (
    f"(SELECT a.d + 10 * b.d + 100 * c.d + 1000 * d.d + 10000 * e.d AS n FROM {DIGITS} AS a, {DIGITS} AS b,"
    f" {DIGITS} AS c, {DIGITS} AS d, {DIGITS} AS e) AS numbers"
)
KEY, NOW = "LPAD(n, 32, '0')", "UTC_TIMESTAMP(6)"


def key_of(number):
    return f"{number:032}"


async def fill(flows):
    """Each number is a task that was submitted. The second half has ended."""
    ended = f"LPAD(n + {ROWS // 2}, 32, '0')"
    for table, values in {
        "outbox (operation_key, queue_id, handler, request, request_bytes, request_sha256, state, task_id, created_at,"
        " due_at)": f"{KEY}, '{QUEUE_ID}', '{step.name}', '{{}}', 2, '', 'submitted', {KEY}, {NOW}, {NOW}",
        "joins (join_id, queue_id, any_end, run, succeeded, failed, missing, state, changed_at)": (
            f"CONCAT('after other', n), '', 0, 1, 0, 0, 0, IF(n % 2, 'waiting', 'released'), {NOW}"
        ),
        "members (join_id, member_id, run, added, state)": "CONCAT('after other', n), n, 1, 0, 'PENDING'",
        "revocations (kind, target, queue_id, revoked_at)": f"'key', n, '', {NOW}",
        "task_views (consumer_name, queue_id, task_id, task_version, state, last_event_id, applied_events, created_at,"
        " updated_at)": f"'{DEFAULT_NAME}', '{QUEUE_ID}', {ended}, 1, 'SUCCEEDED', '', 1, {NOW}, {NOW}",
    }.items():
        await flows.sql(f"INSERT INTO receiver_{table} SELECT {values} FROM {NUMBERS}")
    # For some seconds after such an INSERT, MySQL's statistics can still be those of an almost empty table. It then
    # prefers a scan to looking up more keys than it expects rows.
    await flows.sql("ANALYZE TABLE receiver_outbox, receiver_joins, receiver_members, receiver_task_views")


@asynccontextmanager
async def counted(flows, reads, name):
    """Count the rows that the server reads. No other test uses it meanwhile."""

    async def so_far():
        return sum(int(row["Value"]) for row in await flows.sql("SHOW GLOBAL STATUS LIKE 'Handler_read%'"))

    before = await so_far()
    yield
    reads[name] = await so_far() - before


async def succeed(flows, keys):
    store = UncheckedStore(flows.lane(), consumer_name=DEFAULT_NAME, queue_id=QUEUE_ID, on_result=Handler(app))
    for start in range(0, len(keys), 100):
        events = [make_event(key=key, task_id=key, handler=step.name) for key in keys[start : start + 100]]
        deadline = time.monotonic() + 60
        await store.apply_batch(events, deadline, HandlerCalls(store.on_result, deadline))


async def test_the_cost_of_a_join_is_linear_and_each_statement_has_an_index(flows):
    await fill(flows)
    reads, lane = {}, flows.lane()
    with patch.object(Statement, "sql", autospec=True, side_effect=Statement.sql) as sent:
        for size in (1000, 10_000):
            keys = [key_of(size + number) for number in range(size)]
            async with counted(flows, reads, size):
                await flows.joined(task(f"of-{size}", *keys))
                await succeed(flows, keys)
            assert await flows.state(f"of-{size}") == RELEASED
        await flows.joined(task("of-ended", *map(key_of, range(ROWS - 10_000, ROWS))))
        assert await flows.state("of-ended") == RELEASED

        await flows.joined(task("cancelled", key_of(0)), *(task(f"open-{n}", key_of(n)) for n in range(49)))
        await flows.commit(partial(step.cancel, "cancelled"))
        async with counted(flows, reads, "round"):
            await flows.checks(lane).check_due()
        assert await RevocationReader(lane, QUEUE_ID).find(
            RevocationLookup("cancelled", (make_target("key", "cancelled"),), 0)
        )
        await flows.end(key_of(1), task_id=new_id(), retry_of=key_of(1))
        about = {"key": key_of(2), "queue_id": QUEUE_ID}
        await lane.run(partial(repairs.note_discarded_result, task_id=key_of(2), **about), budget_s=30)
        await lane.run(partial(repairs.make_checks_due, **about), budget_s=30)
        await lane.read(partial(claims.poll, queue_id=QUEUE_ID), budget_s=30)
    assert reads[10_000] < 12 * reads[1000]
    assert reads["round"] < 5000

    longest = {}
    for call in sent.call_args_list:
        text = Statement.sql(*call.args).decode()
        longest[call.args[0].text] = max(text, longest.get(call.args[0].text, ""), key=len)
    texts = [text for text in longest.values() if "receiver_" in text and "information_schema" not in text]
    for text in (*texts, query_for_keys([f"{number:0128}" for number in range(10_000)], QUEUE_ID)):
        for row in await flows.sql(f"EXPLAIN FORMAT=TRADITIONAL {text}"):
            is_scan = row["type"] in {"ALL", "index"} and not row["table"].startswith("<") and "UNION ALL" not in text
            assert not is_scan, text[:300]


@pytest.mark.medium
@pytest.mark.parametrize("queue_id", [QUEUE_ID, ""], ids=["a queue", "no queue"])
async def test_a_sender_looks_its_keys_up_even_if_a_scan_seems_cheaper(flows, queue_id):
    """An almost empty outbox stands for a large one whose size MySQL underestimates."""
    await flows.commit(task(key_of(0)))
    query = query_for_keys([key_of(number) for number in range(1000)], queue_id)
    [plan] = await flows.sql(f"EXPLAIN FORMAT=TRADITIONAL {query}")
    assert (plan["key"], plan["type"]) == ("PRIMARY", "range")


async def test_large_joins_do_not_share_the_time_of_one_transaction(flows):
    keys = [key_of(number) for number in range(1000)]
    await flows.commit(*map(task, keys))
    await flows.joined(*(task(f"large-{number}", *keys) for number in range(3)), task("small", keys[0]))
    await flows.sql("UPDATE receiver_outbox SET due_at = created_at WHERE state = 'blocked'")
    with patch.object(Statement, "sql", autospec=True, side_effect=Statement.sql) as sent:
        assert await flows.checks().check_due() == 4
    assert [len(call.args[1]["ids"]) for call in sent.call_args_list if "receiver_members" in call.args[0].text] == [
        1
    ] * 4


async def test_the_search_for_stalled_flows_reads_no_more_than_it_asks_for(flows):
    await fill(flows)
    await flows.joined(*(task(f"open-{number}", *map(key_of, range(number, 200))) for number in range(10)))
    await flows.sql("ANALYZE TABLE receiver_outbox, receiver_joins, receiver_members, receiver_task_views")
    keys = [f"open-{number}" for number in range(10)]
    ids = [after_join_id(key, QUEUE_ID) for key in keys]
    rows = RowReader(flows.lane(), {"queue_id": QUEUE_ID}, budget_s=30)
    for statement, values, expected in (
        (lookups.OLDEST_IN_STATE, {"state": "waiting", "most": 10}, 10),
        (lookups.BY_ID, {"ids": ids}, 10),
        (lookups.BY_KEY, {"state": "waiting", "keys": keys}, 10),
        (lookups.FIRST_PENDING_MEMBERS, {"ids": ids, "names": [DEFAULT_NAME]}, 10),
        (lookups.HAS_POSITION, {"id": ids[0], "run": 1, "position": 199}, 0),
        (lookups.HAS_ENDED, {"id": ids[0], "run": 1, "member": key_of(0)}, 0),
        (blocked.LIVE_KEYS, {"since": LONG_AGO, "most": 10}, 10),
        (blocked.LIVE_KEYS, {"since": await rows.now(), "most": 10}, 0),
        (blocked.READ_ANNOUNCEMENTS, {"keys": keys}, 10),
        (blocked.REQUESTS, {"keys": keys}, 10),
    ):
        reads = {}
        async with counted(flows, reads, "rows"):
            assert len(await rows.fetch(statement, **values)) == expected, statement.text
        # The key of a join has no index, so the newest joins are copied and then searched.
        assert reads["rows"] < (3 * blocked.MAX_CHORDS_SEARCHED if statement is lookups.BY_KEY else 1000), (
            statement.text
        )
