"""The receiver's tables in Django's migrations and tests."""

from __future__ import annotations

import re
from typing import Any

from django.core import mail
from django.db import connections
from django.db.migrations.loader import MigrationLoader

from orbit.mysql.connection.session import for_server
from receiver.django.config import alias, is_test_database
from receiver.inbox.schema import ddl, receiver_outbox
from receiver.setup.migrate import STEPS


def create_tables(version: int, _apps: Any, editor: Any) -> None:
    """Create the tables of a version, except those that `receiver init` or `receiver migrate` has already made.

    MySQL commits each table by itself, so after an interruption this goes on with the next one.
    """
    connection = editor.connection
    # The receiver refuses to start on another kind of database, but a project may test the rest of itself with SQLite.
    if connection.alias != alias() or connection.vendor != "mysql":
        return
    present = connection.introspection.table_names()
    for sql in (*ddl(), *(step.statement.sql().decode() for step in STEPS if step.version <= version)):
        table = re.match(r"CREATE TABLE (?:IF NOT EXISTS )?`?(\w+)", sql)
        assert table is not None
        if table[1] not in present:
            editor.execute(for_server(sql, connection.mysql_server_info), params=None)


def create_test_tables(using: str, **_: object) -> None:
    """Create the receiver's tables if tests run without migrations. Django then only creates the tables of models."""
    if _is_under_test(using) and MigrationLoader.migrations_module("receiver")[0] is None:
        with connections[using].schema_editor() as editor:
            create_tables(STEPS[-1].version, None, editor)


def empty_test_outbox(using: str, **_: object) -> None:
    """Empty the outbox between tests, which may reuse keys. Django itself only empties the tables of models."""
    connection = connections[using]
    if _is_under_test(using):
        with connection.cursor() as cursor:
            if receiver_outbox.name in connection.introspection.table_names(cursor):
                cursor.execute("DELETE FROM receiver_outbox")


def _is_under_test(using: str) -> bool:
    connection = connections[using]
    testing = hasattr(mail, "outbox")  # only Django's test environment sets it
    return testing and using == alias() and connection.vendor == "mysql" and is_test_database(connection.settings_dict)
