"""Restores, renames, pruning and backups that begin while the handler runs."""

import asyncio
from contextlib import asynccontextmanager, suppress
from datetime import UTC, datetime, timedelta

import pytest

from orbit.error_numbers import SYNTAX_ERROR
from orbit.mysql.errors import NotCommitted
from orbit.sandbox.mysql.server import admin_cursor
from receiver.core.handler.call import Handler
from receiver.core.inbox.outcome import HandlerFailed, InvalidEvent
from receiver.core.inbox.store import Store
from receiver.core.records import state
from receiver.core.restore import fence
from receiver.core.retention.prune import Pruner
from receiver.core.settings import load_consume_settings
from receiver.core.setup.admission import Admission, Refusal
from receiver.core.setup.binding import HANDLER_NOTE
from receiver.core.setup.names import ReceiverNames, record_names
from tests.support.database import admin
from tests.support.database.dump import client, dump, load_table
from tests.support.processes.waiting import DEADLINE_S, eventually
from tests.support.receiver.fixtures.database import NAME, PATIENT
from tests.support.receiver.fixtures.restores import HANDLER
from tests.support.wire.events import an_event, an_id
from toxiproxy import MySQLProxy

CREDIT = "UPDATE accounts SET cents = cents + 1"
WAITING_FOR_TABLE = (
    "SELECT info FROM information_schema.processlist"
    " WHERE db = DATABASE() AND state = 'Waiting for table metadata lock'"
)


class Instance:
    """A receiver's store with its checks. The handler can be held before it credits the account."""

    def __init__(self, receiver, variables, halt=None, dsn=None):
        self.statement = CREDIT
        self.settings = load_consume_settings(variables)
        self.lane = receiver.lane(times=PATIENT)
        self.fence = fence.Fence(self.settings.scope, halt)
        self._admission = Admission(self.settings, self.fence.require)
        handler = self.settings.handler and Handler(self._credit)
        self._store = Store(receiver.lane(dsn, times=PATIENT), **self._admission.for_store | {"on_result": handler})
        self._called, self._held = asyncio.Event(), asyncio.Lock()

    async def start(self):
        await self._admission.prepare(self.lane, None, None)
        await self.fence.resume(self.lane)
        return self

    async def _credit(self, transaction, _event):
        self._called.set()
        async with self._held:
            transaction.execute_later(self.statement)

    def event(self, number):
        return an_event(number, task_id=an_id(number), queue_id=self.settings.scope["queue_id"])

    def store(self, number):
        return asyncio.create_task(self._store.apply(self.event(number), budget_s=2 * DEADLINE_S))

    @asynccontextmanager
    async def in_handler(self, number):
        self._called.clear()
        async with self._held:
            storing = self.store(number)
            await asyncio.wait_for(self._called.wait(), DEADLINE_S)
            yield storing

    async def commit(self, work):
        await self.lane.run(work, budget_s=DEADLINE_S)

    async def note_handler(self):
        await self.commit(lambda tx: state.write(tx, self.settings.scope, HANDLER_NOTE, "true"))


@pytest.fixture
async def instance(receiver, variables):
    """A dump has `accounts` between the fence and the inbox, so the locks on the inbox do not protect it."""
    await receiver.sql("CREATE TABLE accounts (id INT PRIMARY KEY, cents INT NOT NULL)")
    await receiver.sql("INSERT INTO accounts VALUES (1, 0)")
    return await Instance(receiver, variables | HANDLER).start()


async def cents(receiver):
    return (await receiver.sql("SELECT cents FROM accounts"))[0]["cents"]


def run(receiver, program, *options, given=None):
    return asyncio.create_task(asyncio.to_thread(client, program, receiver.dsns.admin, *options, given=given))


async def backup(receiver, instance):
    text = await run(receiver, "mysqldump", "--single-transaction", "--no-tablespaces", "--skip-triggers")
    await instance.fence.advance(instance.lane)
    return text


@pytest.mark.oceanbase
@pytest.mark.medium  # it needs MySQL's client programs
async def test_a_restore_leaves_none_of_the_rows(receiver, instance):
    text = await backup(receiver, instance)
    async with instance.in_handler(1) as storing:  # the rest of the dump would wait for the inbox
        await run(receiver, "mysql", given=text[: text.index(b"DROP TABLE IF EXISTS `receiver_")])
    with pytest.raises(Refusal):
        await storing
    with pytest.raises(Refusal):
        await instance.store(2)
    assert (await cents(receiver), await receiver.inbox(), await receiver.views()) == (0, [], [])


def replace_rows(dsn, table, rows):
    """Unlike DROP and LOCK TABLES, this waits for no metadata lock."""
    with admin_cursor(dsn) as cursor:
        cursor.execute(f"DELETE FROM {table}")
        for row in rows:
            cursor.execute(f"INSERT INTO {table} VALUES %s", (row,))


@pytest.mark.parametrize("load", [replace_rows, load_table])
async def test_a_restore_of_all_tables_at_once_doubles_no_row(receiver, instance, load):
    dsn = receiver.dsns.admin
    tables = await asyncio.to_thread(dump, dsn)
    await instance.fence.advance(instance.lane)
    async with instance.in_handler(1) as storing:
        loading = {
            table: asyncio.create_task(asyncio.to_thread(load, dsn, table, tables[table]))
            for table in ("0_receiver_fence", "accounts", "receiver_inbox", "receiver_task_views", "zzz_receiver_fence")
        }
        await asyncio.wait_for(asyncio.gather(loading["0_receiver_fence"], loading["accounts"]), DEADLINE_S)
    await asyncio.gather(storing, return_exceptions=True)
    await asyncio.gather(*loading.values())
    await instance.fence.resume(instance.lane)  # as a replay does
    await instance.store(1)
    assert await cents(receiver) == 1


async def test_a_restore_ends_an_embedded_receiver_before_its_commit(receiver, variables, instance):
    class Halted(Exception):
        pass

    def halt():
        raise Halted

    embedded = await Instance(receiver, variables | HANDLER, halt).start()
    async with embedded.in_handler(1) as storing:
        await receiver.sql("DELETE FROM 0_receiver_fence")
    with pytest.raises(Halted):
        await storing
    assert await cents(receiver) == 0


@pytest.mark.oceanbase
async def test_a_restore_is_noticed_until_the_last_write(receiver, instance):
    """Queued statements and joins are written after the handler has returned."""

    async def lose_fence():
        await receiver.sql("DELETE FROM 0_receiver_fence")
        with suppress(Refusal):
            await instance.fence.advance(receiver.lane())

    async def work(transaction):
        await instance.fence.check(transaction)
        transaction.before_commit(lose_fence)

    with pytest.raises(Refusal):
        await instance.commit(work)


async def test_the_fence_shares_the_round_trip_of_queued_writes(receiver, variables, instance):
    async with MySQLProxy(*receiver.dsns.admin.hosts[0]) as proxy:
        dsn = receiver.dsns.admin.with_host("127.0.0.1", proxy.port)
        counted = await Instance(receiver, variables | HANDLER, dsn=dsn).start()
        await counted.store(1)
        before = proxy.round_trips(1)
        await counted.store(2)
        assert proxy.round_trips(1) - before == len(["the inbox", "the call's writes and the fence", "COMMIT"])
    assert await cents(receiver) == 2


@pytest.mark.parametrize("restore", ["DELETE FROM 0_receiver_fence", "DROP TABLE 0_receiver_fence"])
async def test_a_restore_is_noticed_while_a_queued_write_waits(receiver, instance, restore):
    await instance.store(1)
    async with admin.session(receiver.dsns.admin) as application:
        await application.sql("BEGIN")
        await application.sql("SELECT cents FROM accounts FOR UPDATE")
        storing = instance.store(2)
        await receiver.until_waiting(1)
        await receiver.sql(restore)
        await application.sql("COMMIT")
    with pytest.raises(Refusal):
        await storing
    assert (await cents(receiver), instance.fence.went_back) == (1, True)


async def test_a_wait_for_the_fence_can_be_cancelled_after_queued_writes(receiver, instance):
    await instance.store(1)
    async with admin.session(receiver.dsns.admin) as loader:
        await loader.sql("LOCK TABLES 0_receiver_fence WRITE")
        storing = instance.store(2)
        await eventually(lambda: receiver.sql(WAITING_FOR_TABLE), bool)
        storing.cancel()
        with pytest.raises(asyncio.CancelledError):
            await storing
    await instance.store(2)
    assert await cents(receiver) == 2


async def test_a_queued_write_ahead_of_the_fence_keeps_its_own_error(receiver, instance):
    await instance.store(1)
    instance.statement = "UPDATE accounts SET"
    with pytest.raises(HandlerFailed) as raised:
        await instance.store(2)
    assert (raised.value.errno, "SESSION" in str(raised.value.error)) == (SYNTAX_ERROR, False)


async def test_the_fence_is_raised_after_a_slow_handler(receiver, instance, monkeypatch):
    monkeypatch.setattr(fence, "AFTER_STORING_S", 0)
    advance, seen = instance.fence.advance, asyncio.Queue()

    async def advance_and_look(lanes):
        stored = len(await receiver.inbox())
        await advance(lanes)
        seen.put_nowait(stored)

    monkeypatch.setattr(instance.fence, "advance", advance_and_look)
    following = asyncio.create_task(instance.fence.follow_storing(instance.lane))
    try:
        async with instance.in_handler(1) as storing:
            # Another transaction ends meanwhile, and has the fence raised too early for this one.
            await receiver.lane().read(instance.fence.check, budget_s=DEADLINE_S)
            assert await asyncio.wait_for(seen.get(), DEADLINE_S) == 0
            (before,) = await receiver.sql("SELECT MAX(raised_at) AS raised_at FROM 0_receiver_fence")
        await storing
        assert await asyncio.wait_for(seen.get(), DEADLINE_S) == 1
    finally:
        following.cancel()
        await asyncio.wait([following])
    assert await receiver.sql("SELECT 1 FROM 0_receiver_fence WHERE raised_at > %s", before["raised_at"])


@pytest.mark.oceanbase
async def test_a_rename_does_not_repeat_the_result(receiver, variables, instance, mysql):
    settings, names = instance.settings, ReceiverNames("new", (NAME,))
    async with instance.in_handler(1) as storing:
        await instance.commit(lambda tx: record_names(tx, settings.scope["queue_id"], settings.subscription_id, names))
        renamed = await Instance(receiver, variables | HANDLER | {"RECEIVER_NAME": "new"}).start()
        again = renamed.store(1)
        # OceanBase does not wait for a view that is not committed yet.
        await (again if mysql.way == "seekdb" else receiver.until_waiting(1))
    with suppress(Refusal):
        await storing
    await again
    with pytest.raises(Refusal):
        await instance.store(2)
    assert await cents(receiver) == 1


async def test_a_pruning_does_not_repeat_a_result(receiver, instance):
    await instance.store(1)
    async with instance.in_handler(2) as storing, Pruner(receiver.dsns.admin, **instance.settings.scope) as pruner:
        tomorrow = datetime.now(UTC).replace(tzinfo=None) + timedelta(days=1)
        assert (await pruner.prune_tasks(tomorrow, dry_run=False)).events == 1
    assert (await storing).applied
    assert (await instance.store(2)).duplicate
    with pytest.raises(InvalidEvent):
        await instance.store(1)
    assert await cents(receiver) == 2


@asynccontextmanager
async def insert_waiting_for_removal(receiver, instance):
    """Store an event again while its rows are being deleted. Its transaction waits for that."""
    await instance.store(1)
    async with admin.session(receiver.dsns.admin) as other:
        for statement in ("BEGIN", "DELETE FROM receiver_inbox", "DELETE FROM receiver_task_views"):
            await other.sql(statement)
        storing = instance.store(1)
        await receiver.until_waiting(1)
        yield storing
        await other.sql("COMMIT")


async def test_a_pruning_that_makes_room_for_the_insert_is_seen(receiver, instance):
    async with insert_waiting_for_removal(receiver, instance) as storing:
        until = instance.event(1).occurred_at
        await instance.commit(lambda tx: state.advance_pruned_until(tx, instance.settings.scope, until))
    with pytest.raises(InvalidEvent):
        await storing
    assert await cents(receiver) == 1


async def test_a_handlers_note_stops_an_open_transaction_without_one(receiver, variables):
    plain = await Instance(receiver, variables).start()
    async with insert_waiting_for_removal(receiver, plain) as storing:
        await plain.note_handler()
    with pytest.raises(Refusal):
        await storing
    assert await receiver.inbox() == []


@pytest.mark.long
async def test_a_handlers_note_does_not_wait_for_a_handler(receiver, instance):
    async with instance.in_handler(1) as storing:
        await instance.note_handler()
    assert ((await storing).applied, await cents(receiver)) == (True, 1)


@pytest.mark.long
async def test_a_backup_in_one_transaction_does_not_wait(receiver, instance):
    async with instance.in_handler(1) as storing:
        await backup(receiver, instance)
    assert ((await storing).applied, await cents(receiver)) == (True, 1)


@pytest.mark.long
async def test_a_backup_that_locks_tables_costs_at_most_a_retry(receiver, instance):
    """It locks `accounts` before the inbox, and a storing transaction needs them in the opposite order."""
    async with instance.in_handler(1) as storing:
        dumping = run(receiver, "mysqldump", "--no-tablespaces")
        await eventually(lambda: receiver.sql(WAITING_FOR_TABLE))
    (outcome,) = await asyncio.gather(storing, return_exceptions=True)
    await dumping
    if isinstance(outcome, NotCommitted) and outcome.kind.is_transient:
        await instance.store(1)
    assert (await cents(receiver), instance.fence.went_back) == (1, False)


@pytest.mark.long
@pytest.mark.parametrize("tables", ["0_receiver_fence, accounts, receiver_inbox", "receiver_state, 0_receiver_fence"])
async def test_optimize_waits_for_the_commit(receiver, instance, tables):
    async with instance.in_handler(1) as storing:
        optimizing = asyncio.create_task(receiver.sql(f"OPTIMIZE TABLE {tables}"))
        await eventually(lambda: receiver.sql(WAITING_FOR_TABLE))
    await storing
    assert {row["Msg_text"] for row in await optimizing if row["Msg_type"] != "note"} == {"OK"}
    await instance.store(2)
    assert await cents(receiver) == 2
