"""The receiver's DDL for each kind of server."""

from receiver.core.records.dialect import ddl_for
from receiver.core.records.migrate import STEPS
from receiver.core.records.schema import ddl

ALL = [*ddl(), *(step.statement.text for step in STEPS)]


def test_mysql_gets_each_statement_unchanged():
    assert [ddl_for(sql, "8.4.3") for sql in ALL] == ALL


def test_oceanbase_partitions_the_tables_that_grow_with_each_result():
    changed = [ddl_for(sql, "5.7.25-OceanBase_CE-v4.3.5.3") for sql in ALL]
    assert [sql.split()[2] for sql in changed if "PARTITION BY" in sql] == ["receiver_inbox", "receiver_task_views"]
