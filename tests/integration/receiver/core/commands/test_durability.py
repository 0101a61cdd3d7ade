"""Commands that change rows refuse a server that can lose a confirmed commit."""

from __future__ import annotations

import asyncio
from pathlib import Path
from typing import Any

import pytest

from orbit.sandbox import MySQLServer
from tests.support.database.servers import receiver_accounts
from tests.support.platform.nodes import Api, Node
from tests.support.receiver.fixtures.commands import Commands
from tests.support.receiver.fixtures.database import receiver_database
from tests.support.receiver.fixtures.process import receiver_variables, subscribe


@pytest.mark.long
async def test_commands_that_write_are_refused_and_those_that_read_are_not(
    ran: Commands, own_mysql: MySQLServer, tmp_path: Path, node: Node, credentials: dict[str, Any], api: Api
) -> None:
    reading = ("quarantine list", "prune --older-than 9d --dry-run")
    writing = (
        "quarantine retry --all",
        f"quarantine discard {'d' * 32}",
        "prune --older-than 9d",
        "rebuild-view",
        "replay --all",
        "bind",
    )
    dsns = await asyncio.to_thread(lambda: receiver_accounts(own_mysql, own_mysql.create_database("receiver")))
    async with receiver_database(dsns) as receiver:
        await receiver.sql("SET GLOBAL innodb_flush_log_at_trx_commit = 2")
        variables = receiver_variables(
            tmp_path,
            url=node.base_url,
            credentials=credentials,
            dsn=receiver.dsns.run,
            subscription_id=await subscribe(api),
        )
        answers = await ran(*reading, *writing, variables=variables)
    found = [(one.code, "innodb_flush_log_at_trx_commit" in "".join(one.said)) for one in answers]
    assert found == [(0, False)] * len(reading) + [(1, True)] * len(writing)
