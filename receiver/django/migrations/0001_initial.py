"""Create the tables of version 3, except those that `receiver init` or `receiver migrate` has already made."""

import re
from typing import Any

from django.db import migrations

from orbit.mysql.connection.session import for_server
from receiver.django.config import alias
from receiver.inbox.schema import ddl
from receiver.setup.migrate import STEPS


def create_tables(_apps: Any, editor: Any) -> None:
    """MySQL commits each table by itself, so after an interruption this goes on with the next one."""
    connection = editor.connection
    # The receiver refuses to start on another kind of database, but a project may test the rest of itself with SQLite.
    if connection.alias != alias() or connection.vendor != "mysql":
        return
    present = connection.introspection.table_names()
    for sql in (*ddl(), *(step.statement.sql().decode() for step in STEPS if step.version <= 3)):
        table = re.match(r"CREATE TABLE (?:IF NOT EXISTS )?`?(\w+)", sql)
        assert table is not None
        if table[1] not in present:
            editor.execute(for_server(sql, connection.mysql_server_info), params=None)


class Migration(migrations.Migration):  # type: ignore[misc]  # - Django ships no types
    """Going back keeps the tables: without the inbox, a result that comes again would be handled twice."""

    initial = True
    atomic = False
    operations = (migrations.RunPython(create_tables, migrations.RunPython.noop),)
