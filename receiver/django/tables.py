"""Create the receiver's tables as a step of Django's `migrate`.

The tables have no Django models.
"""

from __future__ import annotations

from logging import getLogger
from typing import Any, Final

from django.core.management import CommandError
from django.db import DatabaseError, connections
from django.db.migrations.loader import MigrationLoader

from receiver.core.records.dialect import ddl_for
from receiver.core.records.migrate import STEPS, table_created_by
from receiver.core.records.schema import ddl, receiver_messages
from receiver.django.installed import database_alias
from receiver.django.routing import may_have_messages

_NEEDS_MYSQL: Final = (
    '"receiver.django" needs MySQL 8.0.28 or newer, but DATABASES[{!r}] is MariaDB, which is another product. In a'
    " Compose file, write `image: mysql:8.4` with a new volume, or else remove the app from INSTALLED_APPS"
)

_standard_log: Final = getLogger("receiver.once")


def create_tables(version: int, _apps: Any, editor: Any) -> None:
    """Create a version's tables and columns, except those that `receiver init` or `receiver migrate` has already made.

    MySQL commits each table by itself, so after an interruption this goes on with the next one.
    """
    connection = editor.connection
    # The receiver refuses to start on another kind of database, but a project may test the rest of itself with SQLite.
    if connection.alias != database_alias() or connection.vendor != "mysql":
        return
    existing_tables = connection.introspection.table_names()

    def execute(sql: str) -> None:
        if connection.mysql_is_mariadb:
            raise CommandError(_NEEDS_MYSQL.format(connection.alias))
        editor.execute(ddl_for(sql, connection.mysql_server_info), params=None)

    for sql in ddl():
        if table_created_by(sql) not in existing_tables:
            execute(sql)
    for step in (step for step in STEPS if step.version <= version):
        (table,) = step.shapes
        is_done = step.column in _column_names(connection, table) if step.column else table in existing_tables
        if not is_done:
            execute(step.statement.sql().decode())


def _column_names(connection: Any, table: str) -> set[str]:
    with connection.cursor() as cursor:
        return {column.name for column in connection.introspection.get_table_description(cursor, table)}


def create_messages_table(using: str) -> None:
    """Create `receiver_messages` in another MySQL database than the receiver's, if the project's routers allow it."""
    connection = connections[using]
    if not may_have_messages(using) or connection.mysql_is_mariadb:
        return
    if receiver_messages.name in connection.introspection.table_names():
        return
    (step,) = (step for step in STEPS if receiver_messages.name in step.shapes)
    try:
        with connection.schema_editor(atomic=False) as editor:
            editor.execute(ddl_for(step.statement.sql().decode(), connection.mysql_server_info), params=None)
    except DatabaseError as error:
        # The project may never call `first_time` there, so its own migrations must go on.
        _standard_log.warning("first_time cannot be used in %r, because its table was not created: %s", using, error)


def create_unless_migrated(using: str) -> None:
    """Create all tables if the project has switched the app's migrations off, as tests can with MIGRATION_MODULES."""
    if MigrationLoader.migrations_module("receiver")[0] is None:
        with connections[using].schema_editor() as editor:
            create_tables(STEPS[-1].version, None, editor)
