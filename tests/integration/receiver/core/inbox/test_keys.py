"""Identities are bytes: nothing folds case, strips blanks or normalises on any key column, and lookups use the key."""

from __future__ import annotations

import pytest

from receiver.core.inbox import statements
from receiver.core.inbox.outcome import Applied
from receiver.core.inbox.record import record_of
from tests.support.receiver.fixtures.database import NAME, ReceiverDatabase
from tests.support.wire.events import QUEUE, an_event, an_id

pytestmark = pytest.mark.older_mysql

LOOK_ALIKES = ("ab", "AB", "aB", "ab ", " ab", "áb", "a\u0301b", "ａb", "ab\x00", "ab\u200b", "ab\t", "ß", "ss")
INBOX_KEY = ("consumer_name", "queue_id", "event_id")
VIEW_KEY = ("consumer_name", "queue_id", "task_id")


async def inbox_insert(receiver: ReceiverDatabase, key: dict[str, str]) -> None:
    await receiver.sql(
        "INSERT INTO receiver_inbox (consumer_name, queue_id, event_id, event, event_sha256, applied, accepted_at)"
        " VALUES (%s, %s, %s, '{}', '', 1, UTC_TIMESTAMP(6))",
        *(key[name] for name in INBOX_KEY),
    )


async def view_insert(receiver: ReceiverDatabase, key: dict[str, str]) -> None:
    await receiver.sql(
        "INSERT INTO receiver_task_views (consumer_name, queue_id, task_id, task_version, last_event_id, state,"
        " applied_events, created_at, updated_at)"
        " VALUES (%s, %s, %s, 1, '', '', 1, UTC_TIMESTAMP(6), UTC_TIMESTAMP(6))",
        *(key[name] for name in VIEW_KEY),
    )


@pytest.mark.medium
async def test_look_alikes_are_different_keys(receiver: ReceiverDatabase) -> None:
    tables = (("receiver_inbox", INBOX_KEY, inbox_insert), ("receiver_task_views", VIEW_KEY, view_insert))
    for table, names, insert in tables:
        for column in names:
            for value in LOOK_ALIKES:
                await insert(receiver, {**dict.fromkeys(names, "x"), column: value})
            for value in LOOK_ALIKES:
                found = await receiver.sql(f"SELECT {column} AS found FROM {table} WHERE {column} = %s", value)
                assert found == [{"found": value}], (table, column)


async def test_receiver_names_that_differ_in_case_are_different_consumers(receiver: ReceiverDatabase) -> None:
    for name in ("view", "View", "VIEW"):
        assert await receiver.store(consumer_name=name).apply(an_event(1)) == Applied(applied=True, duplicate=False)
    assert {row["consumer_name"] for row in await receiver.inbox()} == {"view", "View", "VIEW"}
    assert [view["applied_events"] for view in await receiver.views()] == [1, 1, 1]


async def test_each_lookup_reaches_one_row_by_the_primary_key(receiver: ReceiverDatabase) -> None:
    # An INSERT has no plan to explain; the primary key is the only one that it could meet.
    store = receiver.store()
    for number in range(50):
        await store.apply(an_event(number, task_id=an_id(number, kind="c")))
    await receiver.sql("ANALYZE TABLE receiver_inbox, receiver_task_views")
    record = record_of(an_event(1, task_id=an_id(1, kind="c")), consumer_name=NAME, queue_id=QUEUE)
    given: dict[str, str | int | None] = {**record.inbox, **record.view}
    given |= {"event_ids": [record.event_id], "task_ids": [record.task_id]}
    for name in ("MARK_STALE", "SELECT_VERSIONS"):
        statement = getattr(statements, name)
        sql = statement.sql({one: given[one] for one in statement.names}).decode()
        (plan,) = await receiver.sql(f"EXPLAIN FORMAT=TRADITIONAL {sql}")
        assert (plan["key"], plan["rows"]) == ("PRIMARY", 1), name
        assert plan["type"] in {"const", "range"}, name
