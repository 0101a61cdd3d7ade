"""An idle receiver with RECEIVER_AUTO_REPLAY=1 replays nothing while a dump without table locks is being loaded."""

import asyncio
from datetime import UTC, datetime
from itertools import count

import pytest

from receiver import Receiver
from receiver.core.records.fence import TABLES
from receiver.core.records.state import advance_pruned_until
from receiver.core.restore import fence, watch
from receiver.core.restore.recovery import Recovery
from tests.faults.database.test_fence import FENCE, LAST
from tests.support.database import admin
from tests.support.database.dump import client
from tests.support.processes.waiting import eventually
from tests.support.receiver.fixtures.process import ReceiverProcess, message
from tests.support.receiver.fixtures.restores import HANDLER, credit_wallet, orders, problems
from tests.support.receiver.handlers import shop_handler

OPTIONS = ("--single-transaction", "--no-tablespaces", "--compact", "--add-drop-table", "--skip-add-locks")
READ_BY_RECEIVER = {"receiver_inbox", "receiver_quarantine", "receiver_state", "receiver_task_views"}
"""Beside the fence, an idle receiver of results reads only these. It cannot tell how far other tables are loaded."""


class Rounds:
    """Lets the loss check, and with it the fence, run only at the start and when the test says so."""

    def __init__(self, monkeypatch):
        self._waiting = asyncio.Queue()
        before_check = Recovery.before_check

        has_started = []

        async def gated(recovery):
            if not any(recovery is other for other in has_started):  # a start waits for its first round
                has_started.append(recovery)
                return
            turn = asyncio.get_running_loop().create_future()
            self._waiting.put_nowait(turn)
            await turn
            await before_check(recovery)

        monkeypatch.setattr(Recovery, "before_check", gated)
        monkeypatch.setattr(watch, "EVERY_S", 0)
        monkeypatch.setattr(fence, "AFTER_STORING_S", 3600)

    async def run_one(self):
        async with asyncio.timeout(60):
            while (turn := await self._waiting.get()).cancelled():  # its receiver has stopped
                pass
            turn.set_result(None)
            self._waiting.put_nowait(await self._waiting.get())  # a round is over when the next one waits


@pytest.fixture
async def load_under_receiver(receiver, variables, results, monkeypatch):
    dsn, rounds, tasks = receiver.dsns.admin, Rounds(monkeypatch), []
    variables = variables | {"RECEIVER_AUTO_REPLAY": "1"}
    for statement in ("CREATE TABLE wallets (credits INT NOT NULL)", "INSERT INTO wallets VALUES (0)"):
        await admin.sql(dsn, statement)

    async def load(statements):
        await asyncio.to_thread(client, "mysql", dsn, given=b"".join(statements))

    async def run(first_look, fence_is, *, left_out=()):
        """Let the receiver first look after so many statements, or with 0 just before the handler's table is loaded.

        Return the number of statements in the dump.
        """
        without = [f"--ignore-table={dsn.database}.{table}" for table in left_out]
        async with Receiver(credit_wallet, variables=variables):
            await rounds.run_one()
            tasks.extend(await results(1))
            text = await asyncio.to_thread(client, "mysqldump", dsn, *OPTIONS, *without)
            statements = [part + b";\n" for part in text.split(b";\n")[:-1] if b"`" in part]  # all but the SETs
            tasks.extend(await results(2))
            if fence_is == "raised":
                await rounds.run_one()
            before_wallets = next(place for place, statement in enumerate(statements) if b"`wallets`" in statement)

            loaded = 0
            for look in (first_look or before_wallets, max(first_look, before_wallets), len(statements)):
                await load(statements[loaded:look])
                loaded = look
                await rounds.run_one()
            assert len(await receiver.inbox()) == len(tasks) - 2, f"replayed, with a first look after {first_look}"
            await eventually(lambda: problems(variables), lambda said: "receiver has paused" in said)

        if await TABLES.is_half_loaded(receiver.lane()):  # the receiver has raised the marks during the load
            assert fence_is == "as in the dump"
            await load(statements)
        async with Receiver(credit_wallet, variables=variables):  # a start says that the load is over
            await rounds.run_one()
        assert await admin.sql(dsn, "SELECT credits FROM wallets") == [(len(tasks),)]
        return len(statements)

    return run


@pytest.mark.long
@pytest.mark.parametrize("left_out", [[], [FENCE, LAST]], ids=["whole dump", "fence not dumped"])
async def test_it_pauses_although_the_fence_was_not_raised_since_the_dump(load_under_receiver, left_out):
    await load_under_receiver(0, "as in the dump", left_out=left_out)


@pytest.mark.long
@pytest.mark.timeout(900)
@pytest.mark.parametrize("fence_is", ["as in the dump", "raised"])
async def test_it_pauses_after_whichever_statement_it_first_looks(receiver, load_under_receiver, fence_is):
    tables = {name for (name,) in await admin.sql(receiver.dsns.admin, "SHOW TABLES")}
    unread = tables - {FENCE, LAST, *READ_BY_RECEIVER, "wallets"}
    for first_look in count(1):
        if await load_under_receiver(first_look, fence_is, left_out=unread) == first_look:
            break


@pytest.mark.long
async def test_a_second_receiver_and_pruned_rows_pause_nothing(receiver, variables, results, api, monkeypatch):
    rounds, variables = Rounds(monkeypatch), variables | HANDLER | {"RECEIVER_AUTO_REPLAY": "1"}
    scope = {"consumer_name": "task-result-view", "queue_id": api.queue_id}
    await receiver.sql(shop_handler.TABLE)
    async with Receiver(variables=variables) as first, ReceiverProcess("consume", variables=variables) as second:
        await second.logged(message("consuming"))
        await rounds.run_one()
        tasks = await results(6)
        await rounds.run_one()
        # What `prune --tasks` does, which itself only takes old rows.
        await receiver.lane().run(lambda tx: advance_pruned_until(tx, scope, datetime.now(UTC)), budget_s=30)
        for table in ("receiver_inbox", "receiver_task_views"):
            await receiver.sql(f"DELETE FROM {table}")
        await rounds.run_one()
        assert (await first.problems(), await problems(variables)) == ({}, "")
        tasks += await results(2)
    assert await orders(receiver.dsns.admin) == dict.fromkeys(tasks, 1)
