"""The receiver's tables in Django's tests."""

from __future__ import annotations

import sys

from django.db import connections

from receiver.django.installed import alias, is_test_database
from receiver.records.testing import DELETE_ALL


def create_test_tables(using: str, **_: object) -> None:
    """Create the receiver's tables if tests run without migrations. Django then only creates the tables of models."""
    if is_under_test(using):
        from receiver.django.tables import create_unless_migrated  # it loads SQLAlchemy

        create_unless_migrated(using)


def empty_test_outbox(using: str, **_: object) -> None:
    """Empty the outbox between tests, which may reuse keys. Django itself only empties the tables of models."""
    connection = connections[using]
    if is_under_test(using):
        with connection.cursor() as cursor:
            for table in set(DELETE_ALL).intersection(connection.introspection.table_names(cursor)):
                cursor.execute(DELETE_ALL[table])


def is_under_test(using: str) -> bool:
    """Whether this is the alias of the receiver's database, and Django's tests have replaced that."""
    connection = connections[using]
    testing = hasattr(sys.modules.get("django.core.mail"), "outbox")  # only Django's test environment sets it
    return testing and using == alias() and connection.vendor == "mysql" and is_test_database(connection.settings_dict)
