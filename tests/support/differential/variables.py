"""Gives session variables another value, and prints as JSON what both sides then have.

This is a process like `__main__`. Its stdin has the application's DSN, and an administrator's.
"""

import argparse
import asyncio
import json
import sys
import traceback
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from functools import partial
from importlib import import_module

import pymysql
from sqlalchemy import make_url

from tests.support.differential.functions import as_handler
from tests.support.differential.projects import Project

OTHER_WORDS = {
    "sql_mode": "PIPES_AS_CONCAT,ANSI_QUOTES,NO_BACKSLASH_ESCAPES,STRICT_ALL_TABLES",
    "time_zone": "+05:30",
    "collation_connection": "utf8mb4_unicode_ci",
    "lc_time_names": "de_DE",
    "lc_messages": "de_DE",
    "block_encryption_mode": "aes-192-ecb",
    "optimizer_switch": "index_merge=off",
}
"""For a switch or a number, another value is derived from the present one."""


def connect(url):
    return pymysql.connect(**url.translate_connect_args(username="user"), autocommit=True)


def candidates(name, value):
    if name in OTHER_WORDS:
        return [f"'{OTHER_WORDS[name]}'"]
    if value.isdecimal():
        return [str(int(value) * 2 or 60_000), str(int(value) // 2)]  # the server cuts what is out of range
    return {"ON": ["OFF"], "OFF": ["ON"]}.get(value, [])


def other_value(url, name, value):
    """Return a value as SQL that the application's account can set and that changes the variable, or None."""
    for candidate in candidates(name, value):
        with connect(url) as connection, connection.cursor() as cursor, suppress(pymysql.Error):
            cursor.execute(f"SELECT @@SESSION.{name}")
            before = cursor.fetchall()
            cursor.execute(f"SET SESSION {name} = {candidate}")
            cursor.execute(f"SELECT @@SESSION.{name}")
            if cursor.fetchall() != before:
                return candidate
    return None


def assignments(scope, values):
    return "SET " + ", ".join(f"{scope} {name} = {value}" for name, value in values.items())


@contextmanager
def set_in_options(application, _admin, values):
    application.set_options({"init_command": assignments("SESSION", values)})
    yield


@contextmanager
def set_on_server(_application, admin, values):
    admin.execute("SELECT " + ", ".join(f"@@GLOBAL.{name}" for name in values))
    before = dict(zip(values, map(admin.connection.escape, admin.fetchone()), strict=True))
    admin.execute(assignments("GLOBAL", values))
    try:
        yield
    finally:
        admin.execute(assignments("GLOBAL", before))


PLACES = {"options": set_in_options, "server": set_on_server}


def observe(side, names, admin):
    """Return the values that a transaction has stored for these variables."""

    def function(db):
        for name in names:
            db.cursor().execute(f"INSERT INTO seen VALUES ('{name}', @@SESSION.{name})")

    admin.execute("DELETE FROM seen")
    side(function)
    admin.execute("SELECT name, value FROM seen")
    return dict(admin.fetchall())


async def warning_at_start(application):
    from orbit.mysql.dsn import DSN
    from orbit.mysql.lane import Lane
    from receiver.core.setup.startup import find_settings_left_out

    dsn = application.receiver_dsn or await import_module("receiver.django.config").get_test_dsn_async()
    async with Lane(DSN.parse(dsn)) as lane:
        reason, _ = await lane.read(find_settings_left_out, budget_s=120) or ("", "")
    return reason


def compare(application, place, admin, values):
    """Set these variables together. For each, return both sides' values, and whether the receiver's start names it.

    Return nothing if the application itself cannot write with them.
    """
    with PLACES[place](application, admin, values):
        try:
            with ThreadPoolExecutor(1) as new_thread:  # in each thread, Django remembers the first settings it saw
                own = new_thread.submit(observe, application.in_own_transaction, values, admin).result()
        except Exception:  # noqa: BLE001 - the test notices which variables are missing
            traceback.print_exc(limit=-1, chain=False)
            return {}
        try:
            handler = observe(partial(as_handler, application, application.plain_handler), values, admin)
        except Exception as error:  # noqa: BLE001 - it is compared
            return {name: [own[name], f"not stored: {error}", False] for name in values}
        warning = asyncio.run(warning_at_start(application))
    return {name: [own[name], handler[name], f" {name}=" in warning] for name in values}


def main():
    parser = argparse.ArgumentParser()
    parser.add_argument("framework", choices=["sqlalchemy", "django"])
    parser.add_argument("driver", choices=["PyMySQL", "mysqlclient"])
    parser.add_argument("place", choices=PLACES)
    parser.add_argument("names", nargs="*", help="the default is each variable of the server that can be changed")
    parser.add_argument("--together", action="store_true", help="set all in one transaction, which is quicker")
    parser.add_argument("--source", required=True, help="the folder from which the receiver is imported")
    arguments = parser.parse_intermixed_args()
    sys.path.insert(0, arguments.source)
    assert import_module("receiver").__file__ == f"{arguments.source}/receiver/__init__.py"

    url, admin_url = make_url(input()).set(query={}), make_url(input()).set(query={})
    module = import_module(f"{__package__}.with_{arguments.framework}")
    application = module.Application(Project(arguments.framework), arguments.driver, url)
    with connect(admin_url.set(database=url.database)) as connection, connection.cursor() as admin:
        admin.execute("CREATE TABLE seen (name VARCHAR(64) PRIMARY KEY, value TEXT)")
        admin.execute("SHOW GLOBAL VARIABLES")
        present = {name: value for name, value in admin if name in arguments.names or not arguments.names}
        values = {name: other for name, value in present.items() if (other := other_value(url, name, value))}
        outcomes = {}
        for group in [values] if arguments.together else [{name: value} for name, value in values.items()]:
            outcomes |= compare(application, arguments.place, admin, group)
        print(json.dumps(outcomes))


main()
