"""A handler of the user's own that calls a router, or returns a coroutine."""

from contextvars import ContextVar

import pytest

from receiver import Router
from receiver.core.inbox.outcome import HandlerFailed
from tests.support.receiver.fixtures.manual_examples import engine_of
from tests.support.receiver.fixtures.notes_table import add, apply, notes


class Application(Router):
    """Like an App, it finds its functions late, and has rows that follow from each result."""

    def __init__(self):
        super().__init__()
        self.followed = []

    def discover(self):
        self.on("charge")(lambda tx, _: tx.execute(add("charged")))

    def _schedule_follow_ups(self, _transaction, event):
        self.followed.append(event.handler)


def around(router):
    async def handler(transaction, event):
        await router(transaction, event)

    return handler


async def test_an_application_writes_what_follows_from_a_result_without_a_function(receiver, lane):
    class Chaining(Router):
        def _follow_up_writer(self):
            return follow

    async def follow(transaction, events, replayed):
        await transaction.execute(add(f"after {events[0].handler}"))

    (application := Chaining())._declare_type("charge")
    await apply(lane, application, handler="charge")
    assert await notes(receiver) == {"after charge"}


async def test_a_wrapped_application_does_all_its_work(receiver, lane):
    await apply(lane, around(application := Application()), handler="charge")
    assert (await notes(receiver), application.followed) == ({"charged"}, ["charge"])


async def test_a_wrapped_router_refuses_an_outside_write(receiver, lane):
    def writes(*_):
        with engine_of(receiver.dsns.admin).begin() as connection:
            connection.execute(add("outside"))

    (router := Router()).on("*")(writes)
    with pytest.raises(HandlerFailed, match="another connection"):
        await apply(lane, around(router))


async def test_a_returned_coroutine_sees_the_variables_of_its_wrapper(receiver, lane):
    tenant = ContextVar("tenant", default="nobody")

    async def write(tx):
        await tx.execute(add(tenant.get()))

    def wrapper(tx, _):
        tenant.set("acme")
        return write(tx)

    await apply(lane, wrapper)
    assert await notes(receiver) == {"acme"}
