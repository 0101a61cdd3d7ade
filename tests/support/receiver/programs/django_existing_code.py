"""Runs ordinary code of Django as a handler, and prints how each function has ended, as JSON.

SITE_DATABASE has the database, and REPLICA one with the same name on a server that is read-only, if that is set.
"""

import asyncio
import json
import os
from concurrent.futures import ThreadPoolExecutor
from contextlib import nullcontext, suppress

from django.db import connection, connections, transaction
from sqlalchemy.orm import sessionmaker

from orbit.mysql.dsn import DSN
from receiver.testing import apply, make_event
from tests.support.receiver.fixtures.manual_examples import engine_of
from tests.support.receiver.programs.django_in_calls import set_up_django

Note = set_up_django()
engine = engine_of(DSN.parse(os.environ["SITE_DATABASE"]))


def durable():
    with transaction.atomic(durable=True):
        Note.objects.create(name="durable")


def usable():
    Note.objects.create(name=f"usable: {connection.is_usable()}")


def quotes():
    Note.objects.create(name=connection.schema_editor().quote_value(7))


def without_constraints():
    with connection.constraint_checks_disabled():
        Note.objects.create(name="without constraints")


def uses_the_driver():
    connection.connection.thread_id()


def reads_in_a_thread():
    Note.objects.create(name="unseen")
    with ThreadPoolExecutor(1) as pool:
        pool.submit(Note.objects.count).result()


def reads_from_a_replica():
    dsn = DSN.parse(os.environ["REPLICA"])
    login = {"USER": dsn.user, "PASSWORD": dsn.password, "PORT": dsn.hosts[0][1]}
    connections.settings["replica"] = connections.settings["default"] | login
    with connections["replica"].cursor() as cursor:
        cursor.execute("SELECT 1")


def commits_in_a_block_that_rolls_back():
    with suppress(KeyError), transaction.atomic(), engine.begin() as joined:
        joined.exec_driver_sql("INSERT INTO notes VALUES ('undone')")
        joined.commit()
        raise KeyError


def commits_beside_a_block_that_rolls_back():
    with transaction.atomic():
        with engine.begin() as joined:
            joined.exec_driver_sql("INSERT INTO notes VALUES ('beside')")
        with suppress(KeyError), transaction.atomic():
            Note.objects.create(name="undone")
            raise KeyError


def writes_after_a_variable():
    with engine.begin() as joined:
        joined.exec_driver_sql("SET @actor = 7")
    Note.objects.create(name="with another's actor")


WITH_SQLALCHEMY = [commits_in_a_block_that_rolls_back, commits_beside_a_block_that_rolls_back, writes_after_a_variable]


async def end_of(function):
    def handler(tx, _event):
        with tx.join(sessionmaker(engine)) if function in WITH_SQLALCHEMY else nullcontext():
            function()

    try:
        return await apply(handler, make_event(), dsn=os.environ["SITE_DATABASE"], timeout_s=60)
    except ValueError as refusal:
        return " ".join([str(refusal), *getattr(refusal, "__notes__", ())])


if __name__ == "__main__":
    functions = [durable, usable, quotes, without_constraints, uses_the_driver, reads_in_a_thread, *WITH_SQLALCHEMY]
    if "REPLICA" in os.environ:
        functions = [reads_from_a_replica]
    print(json.dumps({function.__name__: asyncio.run(end_of(function)) for function in functions}))
