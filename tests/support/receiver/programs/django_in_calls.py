"""Stores events with a handler that uses Django, and prints what happened as JSON.

The arguments are the name of a scenario and its options. SITE_DATABASE has the DSN. Django is not imported at the top.
"""

import asyncio
import json
import os
import sys

from sqlalchemy import event as sqlalchemy_event

from orbit.mysql.dsn import DSN
from orbit.mysql.lane import Lane
from receiver import Router
from receiver.core.handler.call import Handler
from receiver.core.handler.mistakes import Mistakes
from receiver.core.inbox.calls import TransactionOutcome
from receiver.core.inbox.outcome import HandlerFailed
from receiver.testing import make_event


def set_up_django():
    import django

    os.environ["DJANGO_SETTINGS_MODULE"] = "tests.support.django_site.settings"
    django.setup()


def execute(sql, *values, using="default"):
    from django.db import connections

    with connections[using].cursor() as cursor:
        return cursor.execute(sql, values)


async def run_batch(function, size, mistakes=None):
    """Make all calls in one transaction. The inbox would choose the size by the machine's speed."""
    handler, waiting = Handler(function, mistakes), []

    async def work(transaction):
        for number in range(size):
            await handler.invoke(transaction, [make_event(key=str(number))], waiting)

    async with Lane(DSN.parse(os.environ["SITE_DATABASE"]), name="test") as lane:
        await lane.run(work, budget_s=100)
        await handler.finish(waiting, TransactionOutcome(committed=True))


async def late_import(kind):
    def handler(transaction, event):
        transaction.fetch("SELECT 1 FROM notes")  # MySQL only begins a transaction with a statement
        set_up_django()
        # With a listener, the next call of the batch finds this one waiting for the COMMIT.
        sqlalchemy_event.listen(transaction.session, "after_commit", lambda _: None)
        execute("INSERT INTO notes VALUES (%s)", event.key)

    (router := Router()).on("*")(handler)
    assert "django" not in sys.modules
    try:
        await run_batch(router if kind == "router" else handler, 2, mistakes := Mistakes())
    except HandlerFailed as failed:
        return type(failed.error).__name__
    return mistakes.count


async def early_import():
    set_up_django()
    import django.db.backends.utils  # noqa: F401 - as the site's first query does

    def handler(transaction, event):
        transaction.fetch("SELECT 1 FROM notes")
        execute("INSERT INTO notes VALUES (%s)", event.key)

    await run_batch(handler, 1, mistakes := Mistakes())
    return mistakes.count


async def callbacks(kind, size):
    """Return how many callbacks have found their row."""
    set_up_django()
    from asgiref.sync import sync_to_async
    from django.db.transaction import on_commit

    found = []

    def read(event):
        found.append(execute("SELECT 1 FROM notes WHERE name = %s", event.key))

    def plain(_, event):
        execute("INSERT INTO notes VALUES (%s)", event.key)
        on_commit(lambda: read(event))

    def other_alias(transaction, event):
        execute("SELECT 1", using="second")
        plain(transaction, event)

    async def asynchronous(transaction, event):
        await sync_to_async(other_alias)(transaction, event)

    def after_commit(transaction, event):
        execute("INSERT INTO notes VALUES (%s)", event.key)
        sqlalchemy_event.listen(transaction.session, "after_commit", lambda _: read(event))

    handlers = {
        "on_commit": plain,
        "other_alias": other_alias,
        "async": asynchronous,
        "own_loop": lambda *arguments: asyncio.run(asynchronous(*arguments)),
        "after_commit": after_commit,
    }
    await run_batch(handlers[kind], int(size))
    return sum(found)


if __name__ == "__main__":
    scenario = {"early_import": early_import, "late_import": late_import, "callbacks": callbacks}[sys.argv[1]]
    print(json.dumps(asyncio.run(scenario(*sys.argv[2:]))))
