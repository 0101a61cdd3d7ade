"""The examples of docs/reference/handlers.md leave the rows that the page promises."""

import asyncio

from sqlalchemy import ForeignKey, Integer
from sqlalchemy.orm import DeclarativeBase, mapped_column, relationship

from receiver import testing
from receiver.core.records import locks
from tests.support.contract.pages import Page
from tests.support.database.admin import session

PAGE = Page("reference/handlers.md")


class Base(DeclarativeBase):
    pass


class Forum(Base):
    __tablename__ = "forums"
    id = mapped_column(Integer, primary_key=True)
    post_count = mapped_column(Integer)


class Topic(Base):
    __tablename__ = "topics"
    id = mapped_column(Integer, primary_key=True)
    forum_id = mapped_column(ForeignKey(Forum.id))
    post_count = mapped_column(Integer)
    forum = relationship(Forum)


def handler_in(code, **names):
    exec(code, names)
    return names["on_result"]


async def test_a_name_from_the_event_loses_no_update(receiver):
    await receiver.sql("CREATE TABLE forums (id INT PRIMARY KEY, post_count INT)")
    await receiver.sql("CREATE TABLE topics (id INT PRIMARY KEY, forum_id INT, post_count INT)")
    await receiver.sql("INSERT INTO forums VALUES (1, 0)")
    await receiver.sql("INSERT INTO topics VALUES (7, 1, 0)")
    (code,) = PAGE.blocks("One at a time, in order")
    event = testing.make_event(labels={"forum": "1", "topic": "7"})

    async with session(receiver.dsns.admin) as other_call:
        await other_call.sql("BEGIN")
        await other_call.sql(locks.lock_rows(locks.rows_of("forum:1")))
        await other_call.sql("UPDATE topics SET post_count = 1")
        await other_call.sql("UPDATE forums SET post_count = 1")
        waiting = asyncio.create_task(
            testing.apply(handler_in(code, Topic=Topic), event, dsn=receiver.dsns.admin.render())
        )
        await receiver.until_waiting(1)
        await other_call.sql("COMMIT")
    await waiting

    counts = await receiver.sql("SELECT post_count FROM topics UNION ALL SELECT post_count FROM forums")
    assert [row["post_count"] for row in counts] == [2, 2]


async def test_queued_writes_keep_a_success_after_a_late_failure(receiver):
    await receiver.sql("CREATE TABLE orders (order_key VARCHAR(128) PRIMARY KEY, state VARCHAR(32))")
    await receiver.sql("CREATE TABLE history (order_key VARCHAR(128), state VARCHAR(32))")
    await receiver.sql("INSERT INTO orders VALUES ('order-1', 'NEW')")
    handler = handler_in(*PAGE.blocks("Queue your writes"))

    failure = testing.make_event(key="order-1", state="FAILED", error_code="DECLINED")
    for event in (testing.make_event(key="order-1", retry_of=failure.task_id), failure):
        await testing.apply(handler, event, dsn=receiver.dsns.admin.render())

    assert await receiver.sql("SELECT state FROM orders") == [{"state": "SUCCEEDED"}]
    assert len(await receiver.sql("SELECT state FROM history")) == 1
