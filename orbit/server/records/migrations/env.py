"""Alembic runs this file, on the connection that `orbit.server.records.migrate` has opened and locked."""

from __future__ import annotations

from alembic import context

from orbit.server.records.layout import VERSION_TABLE

context.configure(
    connection=context.config.attributes["connection"],
    version_table=VERSION_TABLE,
    # A transaction for each revision would have no effect, because MySQL commits DDL automatically.
    transactional_ddl=False,
)
context.run_migrations()
