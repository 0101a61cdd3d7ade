"""Create the receiver's tables as a step of Django's `migrate`.

The tables have no Django models. Each migration of this app calls `create_tables`, which runs the same SQL as `receiver
init` and `receiver migrate`.
"""

from __future__ import annotations

from typing import Any

from django.db import connections
from django.db.migrations.loader import MigrationLoader

from receiver.django.installed import database_alias
from receiver.records.dialect import ddl_for
from receiver.records.migrate import STEPS, table_created_by
from receiver.records.schema import ddl


def create_tables(version: int, _apps: Any, editor: Any) -> None:
    """Create the tables of a version, except those that `receiver init` or `receiver migrate` has already made.

    MySQL commits each table by itself, so after an interruption this goes on with the next one.
    """
    connection = editor.connection
    # The receiver refuses to start on another kind of database, but a project may test the rest of itself with SQLite.
    if connection.alias != database_alias() or connection.vendor != "mysql":
        return
    existing_tables = connection.introspection.table_names()
    # `ddl()` creates the tables of the first schema, and each of the `STEPS` adds a table of a later version. `ddl_for`
    # adapts a statement to a server that is only compatible with MySQL.
    later_tables = [step.statement.sql().decode() for step in STEPS if step.version <= version]
    for sql in (*ddl(), *later_tables):
        if table_created_by(sql) not in existing_tables:
            editor.execute(ddl_for(sql, connection.mysql_server_info), params=None)


def create_unless_migrated(using: str) -> None:
    """Create all tables if the project has switched the app's migrations off, as tests can with MIGRATION_MODULES."""
    if MigrationLoader.migrations_module("receiver")[0] is None:
        with connections[using].schema_editor() as editor:
            create_tables(STEPS[-1].version, None, editor)
