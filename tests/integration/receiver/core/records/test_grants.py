"""What we read from SHOW GRANTS is what MySQL does, and the GRANT that we print helps."""

import secrets
from contextlib import asynccontextmanager

import pytest

from orbit.mysql.errors import NotCommitted
from orbit.mysql.lane import Lane
from orbit.mysql.statement import Statement
from receiver.core.records.grants import read_account
from tests.support.processes.waiting import DEADLINE_S

STATEMENTS = {
    "SELECT": "SELECT n FROM notes",
    "UPDATE": "UPDATE notes SET n = 1",
    "DELETE": "DELETE FROM notes",
}


@asynccontextmanager
async def shop_of(receiver):
    """Yield the DSN of a new account, for a new database whose name has an underscore."""
    name = f"my_{secrets.token_hex(4)}"
    await receiver.sql(f"CREATE DATABASE {name}")
    await receiver.sql(f"CREATE TABLE {name}.notes (n INT)")
    await receiver.sql(f"CREATE USER {name} IDENTIFIED BY 'password'")
    await receiver.sql(f"CREATE ROLE role_{name}")
    await receiver.sql(f"GRANT role_{name} TO {name}")
    await receiver.sql(f"SET DEFAULT ROLE ALL TO {name}")
    try:
        yield receiver.dsns.admin.with_database(name).with_account(name, "password")
    finally:
        await receiver.sql(f"DROP USER {name}, role_{name}")
        await receiver.sql(f"DROP DATABASE {name}")


async def examine(dsn):
    """Return the account, and the privileges that work."""
    working = set()
    async with Lane(dsn, name="test") as lane:
        for privilege, text in STATEMENTS.items():
            try:
                await lane.run(lambda tx, text=text: tx.together((Statement(text), {})), budget_s=DEADLINE_S)
                working.add(privilege)
            except NotCommitted:
                pass
        return await lane.read(read_account, budget_s=DEADLINE_S), working


@pytest.mark.parametrize("target", ["`{name}`.*", "`{escaped}`.*", "`my%`.*", "*.*"])
@pytest.mark.parametrize("grantee", ["{name}", "role_{name}"])
async def test_the_printed_grant_adds_a_privilege_and_hides_none(receiver, target, grantee):
    async with shop_of(receiver) as dsn:
        names = {"name": dsn.user, "escaped": dsn.user.replace("_", r"\_")}
        await receiver.sql(f"GRANT SELECT, DELETE ON {target} TO {grantee}".format(**names))
        account, working = await examine(dsn)
        assert set(filter(account.has_on_all_tables, STATEMENTS)) == working == {"SELECT", "DELETE"}

        await receiver.sql(account.grant("UPDATE"))
        account, working = await examine(dsn)
        assert set(filter(account.has_on_all_tables, STATEMENTS)) == working == set(STATEMENTS)
