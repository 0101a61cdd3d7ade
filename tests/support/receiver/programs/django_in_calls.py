"""Stores events with a handler that uses Django's ORM, and prints their outcomes as JSON.

SITE_DATABASE has Django's database, and RECEIVERS_DATABASE the receiver's. The arguments are options:

app          the project has installed ours
late         Django is only imported and set up by a call
other_alias  the database is not Django's default one
async        the handler is async
backlog      40 results go through the inbox's queue, whose connections have had calls without Django
"""

import asyncio
import json
import os
import sys
import threading
from functools import cache

import pymysql

from orbit.mysql.dsn import DSN
from receiver.core.handler.call import Handler
from receiver.testing import apply, make_event
from tests.support.receiver.storing import store_all

OPTIONS = set(sys.argv[1:])
ALIAS = "orders" if "other_alias" in OPTIONS else "default"
_setting_up = threading.Lock()


@cache
def set_up_django():
    """Return the model of the table `notes`."""
    import django
    from django.conf import settings

    pymysql.install_as_MySQLdb()
    dsn = DSN.parse(os.environ["SITE_DATABASE"])
    ((host, port),) = dsn.hosts
    database = {"ENGINE": "django.db.backends.mysql", "NAME": dsn.database, "HOST": host, "PORT": port}
    database |= {"USER": dsn.user, "PASSWORD": dsn.password}
    database["OPTIONS"] = {"init_command": "SET div_precision_increment = 9"}
    settings.configure(
        DATABASES={"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": ":memory:"}, ALIAS: database},
        INSTALLED_APPS=["tests.support.django_site.shop", *(["receiver.django"] if "app" in OPTIONS else [])],
    )
    django.setup()
    from django.db import models

    class Note(models.Model):
        name = models.CharField(max_length=50, primary_key=True)

        class Meta:
            app_label, db_table = "shop", "notes"

    return Note


def write(_, event):
    if event.key == "before Django":
        return
    with _setting_up:
        model = set_up_django()
    from django.db.models.expressions import RawSQL

    name = RawSQL("CONCAT(%s, ' with ', @@div_precision_increment, ' digits')", [event.key])
    model.objects.using(ALIAS).create(name=name)
    if event.key == "bad":
        raise LookupError


async def write_async(transaction, event):
    set_up_django()
    from asgiref.sync import sync_to_async

    await sync_to_async(write)(transaction, event)


async def outcome_of(key, dsn):
    try:
        return await apply(write_async if "async" in OPTIONS else write, make_event(key=key), dsn=dsn, timeout_s=60)
    except (LookupError, ValueError) as error:
        return type(error).__name__


async def main(dsn):
    assert ("django" in sys.modules) != ("late" in OPTIONS)
    if "backlog" not in OPTIONS:
        return [await outcome_of(key, dsn) for key in ("good", "bad")]
    events = [make_event(key=key) for key in ["before Django"] * 20 + [str(number) for number in range(40)]]
    outcomes = await store_all(DSN.parse(dsn), Handler(write), events)
    return [getattr(outcome, "outcome", repr(outcome)) for outcome in outcomes[20:]]


if __name__ == "__main__":
    if "late" not in OPTIONS:
        set_up_django()
    print(json.dumps(asyncio.run(main(os.environ["RECEIVERS_DATABASE"]))))
