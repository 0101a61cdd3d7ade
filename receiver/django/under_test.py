"""Create and empty the receiver's tables in Django's test database.

Django only does that for the tables of models, and the receiver has none.
"""

from __future__ import annotations

import sys

from django.db import connections

from receiver.django.installed import database_alias, is_test_database
from receiver.outbox.records.testing import DELETE_ALL


def create_test_tables(using: str, **_: object) -> None:
    """Create the receiver's tables if tests run without migrations."""
    if is_under_test(using):
        from receiver.django.tables import create_unless_migrated  # it loads SQLAlchemy

        create_unless_migrated(using)


def empty_test_outbox(using: str, **_: object) -> None:
    """Empty our tables between tests, which may reuse idempotency keys."""
    connection = connections[using]
    if _is_mysql_test_database(using) or _is_sqlite_test_database(using):
        tables = set(DELETE_ALL) if using == database_alias() else {"receiver_messages"}
        with connection.cursor() as cursor:
            for table in tables.intersection(connection.introspection.table_names(cursor)):
                cursor.execute(DELETE_ALL[table])


def is_under_test(using: str) -> bool:
    return using == database_alias() and _is_mysql_test_database(using)


def _is_mysql_test_database(using: str) -> bool:
    connection = connections[using]
    return _is_testing() and connection.vendor == "mysql" and is_test_database(connection.settings_dict)


def _is_sqlite_test_database(using: str) -> bool:
    """Return whether this is a test database in SQLite, where `first_time` creates its own table.

    Django's tests have that database in memory, unless it is named.
    """
    connection = connections[using]
    if not _is_testing() or connection.vendor != "sqlite":
        return False
    database = connection.settings_dict
    return bool(connection.is_in_memory_db() or database["NAME"] == database["TEST"]["NAME"])


def _is_testing() -> bool:
    # Only Django's test environment sets `mail.outbox`, its list of sent emails.
    return hasattr(sys.modules.get("django.core.mail"), "outbox")
