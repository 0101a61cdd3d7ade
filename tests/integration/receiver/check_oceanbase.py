"""What only holds on seekdb. `make test-oceanbase` runs this file."""

from __future__ import annotations

import pymysql
import pytest

from orbit.server.run.startup import UnfitServer, check_server_of
from receiver.setup.migrate import migrate
from receiver.setup.startup import DatabaseRefused, check_at_start
from tests.support.processes.waiting import eventually

RULE = "enable_early_lock_release"


async def test_the_platform_is_refused_for_statements_that_really_fail(receiver):
    for lock in ("FOR SHARE", "FOR UPDATE OF receiver_inbox"):
        with pytest.raises(pymysql.ProgrammingError, match="1064"):
            await receiver.sql(f"SELECT 1 FROM receiver_inbox {lock}")
    with pytest.raises(UnfitServer, match="FOR UPDATE OF"):
        await check_server_of(receiver.dsns.run)


async def test_a_migration_adds_its_table(receiver):
    await receiver.sql("DROP TABLE receiver_state")
    assert [step.version for step in await migrate(receiver.dsns.admin)] == [3]


async def test_early_lock_release_is_refused_unless_it_is_waived(receiver, monkeypatch, caplog):
    async def switch(value: str) -> None:
        await receiver.sql(f"ALTER SYSTEM SET {RULE} = '{value}'")
        await eventually(lambda: receiver.sql(f"SHOW PARAMETERS LIKE '{RULE}'"), lambda rows: rows[0]["value"] == value)

    await switch("True")
    try:
        with pytest.raises(DatabaseRefused, match=f"ALTER SYSTEM SET {RULE}"):
            await check_at_start(receiver.lane())
        monkeypatch.setenv("ORBIT_MYSQL_WAIVE", RULE)
        await check_at_start(receiver.lane())
        assert RULE in caplog.text
    finally:
        await switch("False")
