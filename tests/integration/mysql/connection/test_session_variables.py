"""Whatever an administrator made of the server's defaults, sessions of this project work, and no event is lost."""

from __future__ import annotations

import asyncio
import json
import os
import re
import signal
from typing import TYPE_CHECKING, Any

import pytest

from orbit.mysql.checks.server import JUDGED
from orbit.mysql.connection.blocking import connect
from orbit.mysql.connection.session import settings
from orbit.mysql.lane import Lane
from orbit.mysql.statement import Statement
from orbit.sandbox import PLATFORM_PRIVILEGES
from orbit.server.records.migrate import migrate
from orbit.server.run.startup import check_server_of
from tests.integration.examples.test_runner import run
from tests.support.checkout import ROOT
from tests.support.database.admin import named_rows
from tests.support.database.lanes import PATIENT, closing
from tests.support.database.servers import new_receiver
from tests.support.database.session_variables import HARMLESS, names, worsen
from tests.support.platform.nodes import Api, fresh_credentials, running_node
from tests.support.receiver.fixtures.process import (
    ReceiverProcess,
    cancelled_task,
    message,
    receiver_variables,
    subscribe,
    until_deliveries,
)

if TYPE_CHECKING:
    from pathlib import Path

    from orbit.mysql.dsn import DSN
    from orbit.sandbox import MySQLServer

pytestmark = pytest.mark.older_mysql

SET = {one.name: one.value for one in settings(idle_s=31, row_lock_s=4, metadata_lock_s=5)}
TYPES = ["task.cancelled", "task.succeeded"]
CANCELLED = 6


def test_every_session_variable_is_set_or_harmless_or_judged_at_the_start(mysql: MySQLServer) -> None:
    """A name in this failure is new to the project: see `tests/support/database/session_variables.py`."""
    assert sorted(names(mysql.admin) - SET.keys() - HARMLESS.keys() - set(JUDGED)) == []


def test_no_session_variable_is_said_to_be_two_things() -> None:
    assert sorted(SET.keys() & HARMLESS.keys() | SET.keys() & set(JUDGED) | HARMLESS.keys() & set(JUDGED)) == []


async def _of_a_lane(dsn: DSN, text: str) -> tuple[Any, ...]:
    async with closing(Lane(dsn, PATIENT)) as lane:
        row = await lane.read(lambda tx: tx.fetch_one(Statement(text)), budget_s=10)
    assert row is not None
    return row


def _of_a_blocking_connection(dsn: DSN, text: str) -> tuple[Any, ...]:
    with connect(dsn, autocommit=False, row_lock_s=4, metadata_lock_s=5) as connection, connection.cursor() as cursor:
        cursor.execute(text)
        ((*row,),) = cursor.fetchall()
    return tuple(row)


@pytest.mark.long
async def test_the_worst_defaults_lose_nothing(tmp_path: Path, own_mysql: MySQLServer) -> None:
    """From an empty server to a receiver's view, through every kind of connection that the project opens.

    `sql_select_limit=1` alone cost two of three subscriptions all their events.
    """
    platform = await asyncio.to_thread(own_mysql.create_database, "platform")
    dsn = await asyncio.to_thread(own_mysql.create_account, platform, PLATFORM_PRIVILEGES)
    accounts = await new_receiver(own_mysql)
    fixed = [name for name in SET if "timeout" not in name]
    asked = "SELECT " + ", ".join(f"@@SESSION.{name}" for name in fixed)
    before = await _of_a_lane(dsn, asked)
    worst = await asyncio.to_thread(worsen, own_mysql.admin)
    assert worst.keys() >= SET.keys()

    assert await _of_a_lane(dsn, asked) == await asyncio.to_thread(_of_a_blocking_connection, dsn, asked) == before
    await check_server_of(dsn)
    await asyncio.to_thread(migrate, dsn)
    credentials = await fresh_credentials(dsn)
    async with running_node(dsn) as node, Api(node.base_url, credentials) as api:
        subscriptions = [await subscribe(api, event_types=TYPES) for _ in range(3)]
        variables = receiver_variables(
            tmp_path,
            url=node.base_url,
            credentials=credentials,
            dsn=accounts.run,
            subscription_id=subscriptions[-1],
        )
        async with ReceiverProcess("init", variables={"ORBIT_RECEIVER_DSN": accounts.init.render()}) as process:
            assert await process.ended() == (0, "receiver_schema_initialized=true foreign_keys=0\n")
        async with ReceiverProcess("consume", variables=variables) as process:
            await process.logged(message("consuming"))
            tasks = {await cancelled_task(api) for _ in range(CANCELLED)}
            # A worker's whole way: claims, leases, a retry, a result.
            environ = {"PATH": os.environ["PATH"], "PYTHONPATH": str(ROOT), **variables}
            code, out, err = await run(environ, "retry.py")
            assert code == 0, err
            found = re.match(r"task=([0-9a-f]{32}) state=SUCCEEDED ", out)
            assert found is not None, out
            tasks.add(found[1])
            await until_deliveries(
                dsn, subscriptions[-1], lambda rows: [row["state"] for row in rows] == ["ACKED"] * len(tasks)
            )
            process.send(signal.SIGTERM)
            assert await process.ended() == (0, "")
        listed = (await api.http.get("/v1/subscriptions")).json()["subscriptions"]
    assert {one["subscription_id"] for one in listed} == set(subscriptions)
    counted = await named_rows(dsn, "SELECT subscription_id, COUNT(*) AS n FROM deliveries GROUP BY subscription_id")
    assert {row["subscription_id"]: row["n"] for row in counted} == dict.fromkeys(subscriptions, len(tasks))
    views = await named_rows(accounts.admin, "SELECT task_id, applied_events, result FROM receiver_task_views")
    assert {view["task_id"] for view in views} == tasks
    assert {view["applied_events"] for view in views} == {1}
    assert [json.loads(view["result"]) for view in views if view["result"]] == [{"text": "SAFE RETRY"}]
