"""A COMMIT whose data is not on disk yet: nobody is told of it, whoever asks and in whatever way."""

from __future__ import annotations

import asyncio
from dataclasses import replace
from typing import TYPE_CHECKING, Any

import pytest

from orbit.protocol.json.values import new_id
from orbit.protocol.limits import Limits
from orbit.sandbox import PLATFORM_PRIVILEGES
from orbit.server.records.migrate import migrate
from orbit.server.run.startup import UnfitServer, check_server_of
from receiver.core.inbox.outcome import Applied
from receiver.core.setup.startup import DatabaseRefused, check_at_start
from tests.support.database.held_flush import BINARY_LOG, REDO_LOG, HeldFlush, held_flush
from tests.support.database.lanes import BUDGET_S, PATIENT
from tests.support.database.servers import in_thread, new_receiver
from tests.support.platform.nodes import Api, fresh_credentials, running_node
from tests.support.processes.waiting import eventually
from tests.support.receiver.fixtures.database import receiver_database
from tests.support.receiver.fixtures.process import (
    ReceiverProcess,
    cancelled_task,
    deliveries,
    message,
    receiver_variables,
    subscribe,
    until_deliveries,
)
from tests.support.wire.events import an_event

if TYPE_CHECKING:
    from collections.abc import Iterator
    from pathlib import Path

    from orbit.mysql.dsn import DSN
    from orbit.sandbox import MySQLServer
    from tests.support.platform.nodes import Node

pytestmark = pytest.mark.long

FIRST = Applied(applied=True, duplicate=False)
DUPLICATE = Applied(applied=True, duplicate=True)


@pytest.fixture(scope="module")
def flush(tmp_path_factory: pytest.TempPathFactory) -> Iterator[HeldFlush]:
    with held_flush(tmp_path_factory.mktemp("flush")) as made:
        yield made


@pytest.mark.parametrize("files", [BINARY_LOG, REDO_LOG])
async def test_an_event_is_neither_applied_nor_known_before_it_is_on_disk(flush: HeldFlush, files: str) -> None:
    accounts = await new_receiver(flush.server)
    async with receiver_database(accounts) as receiver:
        one, other = receiver.store(times=PATIENT), receiver.store(times=PATIENT)
        with flush.holding(files):
            first = asyncio.create_task(one.apply(an_event(1), budget_s=BUDGET_S))
            await flush.held()
            again = asyncio.create_task(other.apply(an_event(1), budget_s=BUDGET_S))
            await eventually(flush.lock_waits, lambda waiting: waiting or again.done())
            assert (first.done(), again.done(), await receiver.inbox()) == (False, False, [])
        # MySQL also flushes its redo log by itself, so either call may have been the first.
        assert (await first, await again) in [(FIRST, DUPLICATE), (DUPLICATE, FIRST)]


async def test_a_submission_is_neither_answered_nor_repeated_before_it_is_on_disk(flush: HeldFlush) -> None:
    database = await asyncio.to_thread(flush.server.create_database, "platform")
    dsn = await asyncio.to_thread(flush.server.create_account, database, PLATFORM_PRIVILEGES)
    await asyncio.to_thread(migrate, dsn)
    credentials = await fresh_credentials(dsn)
    limits = replace(Limits(), transaction_s=BUDGET_S)
    # Two nodes: nothing in their memory brings them together.
    async with (
        running_node(dsn, limits=limits, times=PATIENT) as one,
        running_node(dsn, limits=limits, times=PATIENT) as other,
        Api(one.base_url, credentials) as api,
        Api(other.base_url, credentials) as elsewhere,
    ):
        key = new_id()
        with flush.holding(BINARY_LOG):
            first = asyncio.create_task(api.submit(key))
            await flush.held()
            again = asyncio.create_task(elsewhere.submit(key))
            await eventually(flush.lock_waits, lambda waiting: waiting or again.done())
            assert (first.done(), again.done()) == (False, False)
        answers = await first, await again
    assert [answer.status_code for answer in answers] == [201, 200]
    assert answers[0].json()["task"]["task_id"] == answers[1].json()["task"]["task_id"]


@pytest.mark.medium
async def test_a_delivery_is_not_acknowledged_before_its_event_is_on_disk(
    tmp_path: Path, flush: HeldFlush, node: Node, credentials: dict[str, Any], api: Api, platform_dsn: DSN
) -> None:
    accounts = await new_receiver(flush.server)
    async with receiver_database(accounts) as receiver:
        subscription_id = await subscribe(api)
        variables = receiver_variables(
            tmp_path, url=node.base_url, credentials=credentials, dsn=accounts.run, subscription_id=subscription_id
        )
        async with ReceiverProcess("consume", variables=variables) as process:
            await process.logged(message("consuming"))
            with flush.holding(BINARY_LOG):
                await cancelled_task(api)
                await flush.held()
                # COMMIT's answer does not come, and the receiver asks again: now it could meet its own row.
                await process.logged(message("commit unconfirmed"))
                await eventually(flush.lock_waits)
                assert (await _states(platform_dsn, subscription_id), await receiver.inbox()) == (["LEASED"], [])
            await until_deliveries(
                platform_dsn, subscription_id, lambda rows: [row["state"] for row in rows] == ["ACKED"], within_s=60
            )
        assert (await receiver.view())["applied_events"] == 1


async def _states(platform: DSN, subscription_id: str) -> list[str]:
    return [row["state"] for row in await deliveries(platform, subscription_id)]


async def test_without_a_binary_log_a_row_is_seen_before_it_is_on_disk_so_both_sides_refuse_it(tmp_path: Path) -> None:
    """Why the binary log is required, and that the tests above could fail."""
    # Only the COMMIT may flush, and not the server by itself once a second.
    async with in_thread(held_flush(tmp_path, "--skip-log-bin", "--innodb-flush-log-at-timeout=2700")) as flush:
        accounts = await new_receiver(flush.server)
        async with receiver_database(accounts) as receiver:
            # Sometimes the server's own flush is held before the COMMIT, and then the transaction cannot continue.
            for version in range(1, 21):
                event = an_event(version, version=version)
                with flush.holding(REDO_LOG):
                    first = asyncio.create_task(receiver.store(times=PATIENT).apply(event, budget_s=BUDGET_S))
                    await flush.held()
                    again = asyncio.create_task(receiver.store(times=PATIENT).apply(event, budget_s=BUDGET_S))
                    await asyncio.wait({first, again}, timeout=2)
                    seen_early = again.done() and not first.done()
                if (await first, await again) == (FIRST, DUPLICATE) and seen_early:
                    break
            else:
                pytest.fail("no row was seen before it was on disk")
            with pytest.raises(DatabaseRefused, match=r"^log_bin is OFF, needed: ON"):
                await check_at_start(receiver.lane())
        with pytest.raises(UnfitServer, match=r"log_bin is OFF, needed: ON .*skip-log-bin"):
            await check_server_of(accounts.run)


async def test_semi_synchronous_replication_must_wait_before_the_row_is_seen(own_mysql: MySQLServer) -> None:
    accounts = await new_receiver(own_mysql)
    async with receiver_database(accounts) as receiver:
        await receiver.sql("INSTALL PLUGIN rpl_semi_sync_source SONAME 'semisync_source.so'")
        await check_at_start(receiver.lane())
        await receiver.sql("SET GLOBAL rpl_semi_sync_source_wait_point = AFTER_COMMIT")
        refusal = "rpl_semi_sync_source_wait_point is AFTER_COMMIT, needed: AFTER_SYNC"
        with pytest.raises(DatabaseRefused, match=refusal):
            await check_at_start(receiver.lane())
        with pytest.raises(UnfitServer, match=refusal):
            await check_server_of(accounts.run)
