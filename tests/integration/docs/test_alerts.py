"""The alerts, judged by a real Prometheus: each failure of a running system has its own, and no other fires."""

from __future__ import annotations

import asyncio
import json
import os
import signal
from contextlib import asynccontextmanager
from dataclasses import dataclass
from typing import TYPE_CHECKING, Final

import pytest

from orbit.sandbox import PLATFORM_PRIVILEGES, mysql_server
from orbit.server.records.migrate import migrate
from tests.support.checkout import ROOT
from tests.support.database.admin import named_rows
from tests.support.database.servers import ReceiverDSNs, receiver_accounts
from tests.support.platform.nodes import Api, NodeProcess, fresh_credentials
from tests.support.processes.prometheus import Prometheus, prometheus
from tests.support.processes.waiting import until
from tests.support.receiver.fixtures.commands import ran
from tests.support.receiver.fixtures.database import ReceiverDatabase, receiver_database
from tests.support.receiver.fixtures.process import (
    ReceiverProcess,
    cancelled_task,
    deliveries,
    message,
    outcome,
    receiver_variables,
    subscribe,
)

if TYPE_CHECKING:
    from collections.abc import AsyncIterator
    from pathlib import Path

    from orbit.mysql.dsn import DSN
    from orbit.sandbox import MySQLServer

pytestmark = pytest.mark.long

PANELS: Final[list[str]] = [
    target["expr"]
    for panel in json.loads((ROOT / "docs/monitoring/dashboard.json").read_text())["panels"]
    for target in panel.get("targets", ())
]


@dataclass
class Running:
    """A node, a receiver that has stored an event, and Prometheus, which has no complaint so far."""

    node: NodeProcess
    api: Api
    platform: DSN
    receiver: ReceiverProcess
    tables: ReceiverDatabase
    variables: dict[str, str]
    prometheus: Prometheus

    async def until_firing(self, *names: str) -> dict[str, str]:
        """Wait until exactly these alerts fire. Return the text of each."""
        return await self.prometheus.until_firing(*names)


@asynccontextmanager
async def running(folder: Path, *, platform: MySQLServer, receiver: MySQLServer) -> AsyncIterator[Running]:
    """Start everything, with the databases of Orbit and of the receiver on these servers."""

    def create_databases() -> tuple[DSN, ReceiverDSNs]:
        dsn = platform.create_account(platform.create_database("platform"), PLATFORM_PRIVILEGES)
        migrate(dsn)
        return dsn, receiver_accounts(receiver, receiver.create_database("receiver"))

    dsn, accounts = await asyncio.to_thread(create_databases)
    credentials = await fresh_credentials(dsn)
    async with (
        receiver_database(accounts) as tables,
        NodeProcess(dsn, options=("--metrics", "127.0.0.1:0")) as node,
        Api(node.base_url, credentials) as api,
    ):
        variables = receiver_variables(
            folder, url=node.base_url, credentials=credentials, dsn=accounts.run, subscription_id=await subscribe(api)
        )
        async with ReceiverProcess("consume", "--http", "127.0.0.1:0", variables=variables) as process:
            (line,) = await process.logged(message("monitoring"))
            await until(lambda: any('"monitoring"' in one for one in node.log))
            (metrics,) = [one for one in map(json.loads, node.log) if one["message"] == "monitoring"]
            await process.logged(message("consuming"))
            async with prometheus(folder, {"receiver": line["address"], "orbit": metrics["address"]}) as watching:
                await cancelled_task(api)
                await process.logged(outcome("applied"))
                await watching.healthy(for_s=15)
                yield Running(node, api, dsn, process, tables, variables, watching)


@pytest.mark.timeout(300)
async def test_a_refused_event_an_expired_delivery_and_dead_processes(tmp_path: Path, mysql: MySQLServer) -> None:
    async with running(tmp_path, platform=mysql, receiver=mysql) as system:
        # Every panel of the dashboard has something to show, except those for what waits.
        drawn = {one: await system.prometheus.values(one) for one in PANELS}
        assert [one for one, values in drawn.items() if not values and not one.endswith(" > 0")] == []

        # The next event has an id that the inbox knows with another content, and only one attempt.
        subscription = f"/v1/subscriptions/{system.variables['ORBIT_SUBSCRIPTION_ID']}"
        assert (await system.api.http.post(f"{subscription}/pause")).status_code == 200
        await cancelled_task(system.api)
        refused = (await deliveries(system.platform, system.variables["ORBIT_SUBSCRIPTION_ID"]))[-1]
        await system.tables.sql(
            "INSERT INTO receiver_inbox SELECT consumer_name, queue_id, %s, event, event_sha256, applied, accepted_at"
            " FROM receiver_inbox LIMIT 1",
            refused["event_id"],
        )
        await named_rows(system.platform, "UPDATE deliveries SET attempt_budget = 1 WHERE state = 'PENDING'")
        assert (await system.api.http.post(f"{subscription}/resume")).status_code == 200
        await system.receiver.logged(outcome("event_conflict"))
        said = await system.until_firing("ReceiverRefusesEvents", "ReceiverGivesUpEvents")
        assert said["ReceiverRefusesEvents"] == "Events cannot be stored: event_conflict."
        said = await system.until_firing("ReceiverQuarantineOpen", "OrbitDeliveriesExpired")
        assert said["ReceiverQuarantineOpen"] == "Refused events wait for a person: 1."

        await system.tables.sql("DELETE FROM receiver_inbox WHERE event_id = %s", refused["event_id"])
        stored, granted = await ran(
            f"quarantine retry {refused['delivery_id']}",
            f"quarantine grant {refused['delivery_id']} --attempts 5",
            variables=system.variables,
        )
        assert (stored.code, granted.code) == (0, 0)
        await system.until_firing()

        system.receiver.send(signal.SIGKILL)
        said = await system.until_firing("ReceiverDown")
        assert said["ReceiverDown"].startswith("The receiver 127.0.0.1:")
        await system.node.kill()
        said = await system.until_firing("ReceiverDown", "OrbitDown")
        assert said["OrbitDown"].startswith("The node 127.0.0.1:")


@pytest.mark.timeout(300)
async def test_each_database_that_stops_has_an_alert_of_its_own(tmp_path: Path, own_mysql: MySQLServer) -> None:
    with await asyncio.to_thread(mysql_server, os.environ, own=True) as other:
        assert own_mysql.control is not None
        assert other.control is not None
        async with running(tmp_path, platform=other, receiver=own_mysql) as system:
            await asyncio.to_thread(own_mysql.control.kill)
            await cancelled_task(system.api)
            await system.until_firing("ReceiverCannotStore")
            await asyncio.to_thread(own_mysql.control.start)
            await system.until_firing()

            await asyncio.to_thread(other.control.kill)
            await system.until_firing("OrbitDatabaseDown")
            await asyncio.to_thread(other.control.start)
            await system.until_firing()
