"""The revisions of Orbit's schema, in order.

MySQL commits each DDL statement separately. So a revision has exactly one statement, which can be repeated: after a
crash between the statement and the update of `alembic_version`, the next run repeats it. Never change an existing
revision. `tables.py` has the result of all revisions, and a test compares both. There are no downgrades; restore a
backup instead. A revision may add and may rewrite rows, but the last release's nodes go on using the schema. It is
also repeated if it has not got its locks at once. To fill in rows again, a revision calls an earlier one's `upgrade`.

OceanBase begins with `oceanbase.sql`. Each later revision must run on both engines; see `present.collation`.
An embedded schema begins with `records.baseline`. So each revision after 0043 names its table with `layout.table_name`,
does nothing if its change is already there, and adds no generated column.
Only `records.migrate` runs the revisions.

versions/   one module for each revision
env         Alembic's entry point
present     checks what exists already, so that a revision can run again
"""
