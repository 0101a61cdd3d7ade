"""A table of names, for tests that ask which rows a handler has left."""

import asyncio

import pytest
from sqlalchemy import String, insert
from sqlalchemy.orm import DeclarativeBase, mapped_column

from receiver.handler.call import Handler
from receiver.inbox.store import Store
from tests.support.receiver.bench import NAME
from tests.support.wire.events import QUEUE, an_event, an_id

BUDGET_S = 100


class Base(DeclarativeBase):
    pass


class Note(Base):
    __tablename__ = "notes"
    name = mapped_column(String(64), primary_key=True)


def add(name):
    return insert(Note).values(name=name)


@pytest.fixture
async def lane(receiver):
    await receiver.sql("CREATE TABLE notes (name VARCHAR(64) PRIMARY KEY)")
    return receiver.lane(receiver.dsns.admin)


def event_of(number, **members):
    """The result of a task of its own."""
    return an_event(number, task_id=an_id(number, kind="c"), **members)


async def apply(lane, handler, number=1, /, *, mistakes=None, **members):
    store = Store(lane, consumer_name=NAME, queue_id=QUEUE, on_result=Handler(handler, mistakes))
    return await store.apply(event_of(number, **members), budget_s=BUDGET_S)


async def apply_together(receiver, handler, events):
    """Store events in groups, as a receiver does. Return the outcome or the exception of each."""
    queue = receiver.queue(handler, dsn=receiver.dsns.admin)
    return await asyncio.gather(*map(queue.apply, events), return_exceptions=True)


async def notes(receiver):
    return {row["name"] for row in await receiver.sql("SELECT name FROM notes")}
