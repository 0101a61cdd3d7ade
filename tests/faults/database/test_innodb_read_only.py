"""A reader that has only innodb_read_only, as Aurora's readers do."""

from __future__ import annotations

import asyncio
from dataclasses import replace

import pytest

from orbit.mysql.dsn import DSN
from orbit.server.records.migrate import migrate
from tests.support.database import admin
from tests.support.receiver.fixtures.commands import ran
from tests.support.receiver.fixtures.process import variables_without_orbit

pytestmark = pytest.mark.long


async def test_the_writer_is_used_although_the_reader_comes_first(own_mysql, mysql):
    databases = [await asyncio.to_thread(mysql.create_database, name) for name in ("receiver", "platform")]
    account = await asyncio.to_thread(mysql.create_account, databases[0], ["ALL"])
    await admin.sql(mysql.admin, f"GRANT ALL ON `{databases[1].name}`.* TO %s", account.user)
    # What replication would have copied.
    await admin.sql(own_mysql.admin, "CREATE USER %s IDENTIFIED BY %s", account.user, account.password)
    for one in databases:
        await admin.sql(own_mysql.admin, f"CREATE DATABASE `{one.name}`")
        await admin.sql(own_mysql.admin, f"GRANT ALL ON `{one.name}`.* TO %s", account.user)
    program = own_mysql.control.program  # the variable can only be set at the start
    own_mysql.control.program = replace(program, options=(*program.options, "--innodb-read-only"))
    await asyncio.to_thread(own_mysql.control.stop)
    await asyncio.to_thread(own_mysql.control.start)
    assert await admin.sql(own_mysql.admin, "SELECT @@read_only, @@innodb_read_only") == [(0, 1)]

    def dsn(*servers) -> DSN:
        return replace(account, hosts=tuple(one.admin.hosts[0] for one in servers))

    (alone,) = await ran("init", variables=variables_without_orbit(dsn(own_mysql)))
    assert alone.code == 1
    assert "read-only" in alone.said[-1]

    (both,) = await ran("init", variables=variables_without_orbit(dsn(own_mysql, mysql)))
    assert both.code == 0, both
    await asyncio.to_thread(migrate, dsn(own_mysql, mysql).with_database(databases[1].name), revision="0001")
    for one in databases:
        assert await admin.sql(one.admin, "SHOW TABLES")
        await asyncio.to_thread(mysql.drop_database, one)
