"""A dump is loaded under a running receiver, which stores nothing until a person says that the restore is over."""

import asyncio
import re
from contextlib import AsyncExitStack, asynccontextmanager
from pathlib import Path

import pytest

from orbit.sandbox import RECEIVER_RUN_PRIVILEGES, Database
from receiver.core.setup.install import init
from tests.support.database import admin
from tests.support.database.dump import client, dump, load_table, restore
from tests.support.database.servers import new_receiver
from tests.support.processes.waiting import eventually
from tests.support.receiver.fixtures import restores
from tests.support.receiver.fixtures.commands import ran
from tests.support.receiver.fixtures.process import ReceiverProcess, cancelled_task, message
from tests.support.receiver.fixtures.restores import (
    BACK,
    HANDLER,
    orders,
    probing_consumer,
    problems,
    quick_consumer,
    traffic,
)
from tests.support.receiver.handlers import shop_handler

FENCE, LAST = "0_receiver_fence", "zzz_receiver_fence"
CREDIT = {"RECEIVER_HANDLER": f"{shop_handler.__name__}:credit", "RECEIVER_AUTO_REPLAY": "1"}
PAUSED = message("database unavailable")


async def backup(dsn, take=dump):
    """Take a backup, and wait until the fence is above the one in it, and the receiver has seen that."""
    taken = await asyncio.to_thread(take, dsn)
    for _ in range(2):
        before = await admin.sql(dsn, f"SELECT raised_at FROM {FENCE}")
        await eventually(lambda: admin.sql(dsn, f"SELECT raised_at FROM {FENCE}"), before.__ne__)
    return taken


async def assert_each_once(receiver, tasks):
    assert await orders(receiver.dsns.admin) == dict.fromkeys(tasks, 1)
    assert await receiver.sql("SELECT cents FROM accounts") == [{"cents": len(tasks)}]
    assert sorted(row["task_id"] for row in await receiver.sql("SELECT task_id FROM Audit")) == sorted(tasks)


@pytest.fixture
async def shop(receiver):
    for statement in (shop_handler.TABLE, *shop_handler.ACCOUNTS):
        await receiver.sql(statement)
    return receiver.dsns.admin


@pytest.mark.medium
@pytest.mark.oceanbase
async def test_nothing_is_stored_between_the_tables_of_a_dump(receiver, shop, variables, results, api):
    variables = variables | CREDIT
    async with probing_consumer(variables) as process:
        tasks = await results(1)
        earlier = await backup(shop)
        tasks += await results(2)
        await receiver.sql("DROP TRIGGER audited")
        for table, rows in earlier.items():
            await asyncio.to_thread(load_table, shop, table, rows)
            tasks.append(await cancelled_task(api))
            await process.logged(PAUSED)
        await receiver.sql(shop_handler.ACCOUNTS[2])
        said = await eventually(lambda: problems(variables), lambda said: "receiver has paused" in said)
        assert said.endswith("receiver replay --missing")
        assert (len(await orders(shop)), len(await receiver.inbox())) == (1, 1)
        await ran("replay --missing", variables=variables)
        await results(0)
        assert await problems(variables) == ""
    await assert_each_once(receiver, tasks)


@pytest.mark.long
async def test_a_storing_transaction_notices_it_by_itself_and_a_start_ends_the_pause(
    receiver, shop, variables, results, api
):
    """The next round of this receiver's loss check is ten seconds away. The backup is from before its first start."""
    variables, empty = variables | CREDIT, await asyncio.to_thread(dump, shop)
    async with ReceiverProcess("consume", variables=variables) as process:
        await process.logged(message("consuming"))
        await asyncio.to_thread(restore, shop, {FENCE: empty[FENCE], LAST: empty[LAST]})
        tasks = [await cancelled_task(api)]
        await process.logged(PAUSED)
        assert await orders(shop) == {}
    async with quick_consumer(variables):
        await results(0)
    await assert_each_once(receiver, tasks)


@pytest.mark.oceanbase
@pytest.mark.long
@pytest.mark.parametrize("way", ["DROP", "TRUNCATE"])
async def test_a_real_dump_under_traffic_leaves_each_result_once(receiver, shop, variables, results, api, way, mysql):
    options = ("--single-transaction", "--no-tablespaces")
    if way == "TRUNCATE":
        options += ("--no-create-info", "--add-drop-trigger")
    trigger = b""
    if mysql.way == "seekdb":  # mysqldump fails at a trigger there
        options, trigger = (*options, "--skip-triggers"), shop_handler.ACCOUNTS[2].encode()
    variables = variables | CREDIT
    async with ReceiverProcess("consume", variables=variables) as process:
        await process.logged(message("consuming"))
        async with traffic(api) as tasks:
            await eventually(receiver.inbox)
            text = await backup(shop, lambda dsn: client("mysqldump", dsn, *options))
            if way == "TRUNCATE":
                tables = [name for (name,) in await admin.sql(shop, "SHOW TABLES")]
                text = "".join(f"TRUNCATE {name};" for name in tables).encode() + b"DROP TRIGGER audited;\n" + text
            await asyncio.to_thread(client, "mysql", shop, given=text + trigger)
            await process.logged(PAUSED)
        (replayed,) = await ran("replay --missing", variables=variables)
        assert (replayed.code, replayed.out.startswith("applied=0 ")) == (0, False)
        await results(0)
        assert await problems(variables) == ""
    await assert_each_once(receiver, tasks)


async def test_without_a_handler_it_repairs_itself_but_only_after_the_restore(receiver, variables, results):
    dsn = receiver.dsns.admin
    async with quick_consumer(variables) as process:
        await results(1)
        earlier = await backup(dsn)
        await results(2)
        for table in (FENCE, "receiver_inbox"):
            await asyncio.to_thread(load_table, dsn, table, earlier[table])
        await process.logged(message("replay waits for a restore"), count=2)
        assert len(await receiver.inbox()) == 1
        for table in ("receiver_task_views", LAST):
            await asyncio.to_thread(load_table, dsn, table, earlier[table])
        await process.logged(BACK)
    assert [view["applied_events"] for view in await receiver.views()] == [1, 1, 1]


@pytest.fixture
async def accounts(own_mysql):
    """A receiver's database on a server of its own."""
    made = await new_receiver(own_mysql)
    await init(made.init)
    await admin.sql(made.admin, shop_handler.TABLE)
    return made


async def restart(server, *, as_another=False):
    ((folder,),) = await admin.sql(server.admin, "SELECT @@datadir")
    await asyncio.to_thread(server.control.kill)
    if as_another:
        await asyncio.to_thread(Path(folder, "auto.cnf").unlink)  # it has the server's UUID
    await asyncio.to_thread(server.control.start)


@asynccontextmanager
async def unseen(server, accounts):
    """Keep the receiver out, so that it only sees the state in which the block leaves the server."""
    await admin.sql(server.admin, f"ALTER USER '{accounts.run.user}' ACCOUNT LOCK")
    await admin.disconnect(server.admin, accounts.run.user)
    yield
    await admin.sql(server.admin, f"ALTER USER '{accounts.run.user}' ACCOUNT UNLOCK")


def refused(line):
    return line["message"] in {"database still unavailable", "database refused"}


async def until_probed(*processes):
    """Wait until each receiver has begun a probe of the database, and has failed."""
    for process in processes:
        await process.logged(refused, count=sum(map(refused, process.log)) + 2)


RARER = ("no tables, and a newest dump", "no database", "no account", "only the fence", "a second restart")


@pytest.mark.long
@pytest.mark.parametrize("found", ["no tables", *RARER])
async def test_a_server_that_comes_back_empty_pauses_until_a_replay(
    variables, results, own_mysql, accounts, api, found
):
    """`found` is what the receivers find after the restart. The dump then stalls before the rows of its last table."""
    dsn, user, database = accounts.admin, accounts.run.user, accounts.admin.database
    for statement in ("CREATE TABLE wallets (credits INT NOT NULL)", "INSERT INTO wallets VALUES (0)"):
        await admin.sql(dsn, statement)
    variables = variables | {
        "ORBIT_RECEIVER_DSN": accounts.run.render(),
        "RECEIVER_HANDLER": f"{restores.__name__}:credit_wallet",
        "RECEIVER_AUTO_REPLAY": "1",
    }

    def mysqldump(dsn):
        options = ("--single-transaction", "--no-tablespaces", "--compact")  # so that it can be loaded in parts
        return client("mysqldump", dsn, *options)

    async def load(text):
        await asyncio.to_thread(client, "mysql", dsn, given=text)

    async with probing_consumer(variables) as first, probing_consumer(variables) as second:
        for process in (first, second):
            await process.logged(message("consuming"))
        await results(10)
        text = await backup(dsn, mysqldump)
        await results(10)
        async with unseen(own_mysql, accounts):
            if found == "no tables, and a newest dump":
                text = await asyncio.to_thread(mysqldump, dsn)
            parts = rb"(?s)(.*INSERT INTO `0_receiver_fence`.*?;\n)(.*)(INSERT INTO `wallets`.*)"
            fence, tables, rows = re.fullmatch(parts, text).groups()
            await restart(own_mysql, as_another=True)
            await admin.sql(dsn, f"DROP DATABASE {database}")
            if found != "no database":
                await admin.sql(own_mysql.admin, f"CREATE DATABASE {database}")
            if found == "only the fence":
                await load(fence)
            if found == "no account":  # MySQL answers a wrong password in the same way
                await admin.sql(own_mysql.admin, f"ALTER USER '{user}' IDENTIFIED BY 'another'")
        for _ in range(10):
            await cancelled_task(api)
        await until_probed(first, second)
        assert "init" in await problems(variables) or found in {"no database", "no account"}

        await admin.sql(own_mysql.admin, f"CREATE DATABASE IF NOT EXISTS {database}")
        await load(tables if found == "only the fence" else fence + tables)
        if found == "no account":
            await admin.sql(own_mysql.admin, f"ALTER USER '{user}' IDENTIFIED BY %s", accounts.run.password)
        if found == "a second restart":
            await until_probed(first, second)
            async with unseen(own_mysql, accounts):
                await restart(own_mysql)
                await load(f"DROP TABLE {FENCE};".encode() + fence)  # the dump is repeated, and the mark is gone

        await until_probed(first, second)
        await load(rows)
        await eventually(lambda: admin.sql(dsn, f"SELECT 1 FROM {FENCE} WHERE paused"))
        status, replayed = await ran("status", "replay --missing", variables=variables)
        await results(0)
        assert await admin.sql(dsn, "SELECT credits FROM wallets") == [(30,)]
        assert (status.code, "receiver has paused" in status.said[0], replayed.code) == (1, True, 0)
        assert await problems(variables) == ""


@pytest.mark.long
async def test_restarts_without_a_loss_never_pause(variables, results, own_mysql, accounts, api):
    """Nor does a wrong password, or a privilege that is missing for a while."""
    user, variables = accounts.run.user, variables | HANDLER | {"ORBIT_RECEIVER_DSN": accounts.run.render()}
    async with probing_consumer(variables) as process:
        tasks = await results(1)
        await restart(own_mysql)
        tasks += await results(1)
        await admin.sql(own_mysql.admin, f"ALTER USER '{user}' IDENTIFIED BY 'another'")
        await restart(own_mysql, as_another=True)
        tasks.append(await cancelled_task(api))
        await process.logged(lambda line: refused(line) and line.get("errno") == 1045, count=2)
        await admin.sql(own_mysql.admin, f"ALTER USER '{user}' IDENTIFIED BY %s", accounts.run.password)
        tasks += await results(1)
        async with unseen(own_mysql, accounts):
            await admin.sql(accounts.admin, f"REVOKE SELECT ON {accounts.admin.database}.* FROM '{user}'")
        tasks.append(await cancelled_task(api))
        await until_probed(process)
        async with unseen(own_mysql, accounts):
            await admin.sql(accounts.admin, f"GRANT SELECT ON {accounts.admin.database}.* TO '{user}'")
        tasks += await results(1)
    assert (await orders(accounts.admin), await problems(variables)) == (dict.fromkeys(tasks, 1), "")


@pytest.mark.long
@pytest.mark.parametrize("noticed", ["before the replay", "after the replay"])
async def test_a_replay_ends_the_pause_after_the_clock_has_stepped_back(
    variables, results, own_mysql, accounts, noticed
):
    dsn, variables = accounts.admin, variables | HANDLER | {"ORBIT_RECEIVER_DSN": accounts.run.render()}
    other = await asyncio.to_thread(own_mysql.create_account, Database(dsn.database, dsn), RECEIVER_RUN_PRIVILEGES)
    async with probing_consumer(variables):
        tasks = await results(1)
        earlier = await backup(dsn)
        tasks += await results(2)
        async with AsyncExitStack() as stack:
            await stack.enter_async_context(unseen(own_mysql, accounts))
            await admin.sql(dsn, "SET GLOBAL init_connect = 'SET timestamp = UNIX_TIMESTAMP() - 3600'")
            assert await admin.sql(other, "SELECT NOW() < SYSDATE() - INTERVAL 59 MINUTE") == [(1,)]
            await asyncio.to_thread(restore, dsn, earlier)
            if noticed == "before the replay":
                await stack.aclose()
                await eventually(lambda: problems(variables), lambda said: "receiver has paused" in said)
            (replayed,) = await ran("replay --missing", variables=variables | {"ORBIT_RECEIVER_DSN": other.render()})
            assert replayed.code == 0
        tasks += await results(1)
    assert (await orders(dsn), await problems(variables)) == (dict.fromkeys(tasks, 1), "")


@pytest.mark.long
async def test_a_replay_that_a_restart_has_hidden_can_be_repeated(variables, results, own_mysql, accounts):
    """After the restart, the receiver cannot tell whether the first replay's record has come from a dump."""
    dsn, variables = accounts.admin, variables | HANDLER | {"ORBIT_RECEIVER_DSN": accounts.run.render()}
    as_operator = variables | {"ORBIT_RECEIVER_DSN": dsn.render()}
    async with probing_consumer(variables) as process:
        tasks = await results(1)
        earlier = await backup(dsn)
        tasks += await results(2)
        # Without a row, the receiver notices the restore, but cannot mark the fence as paused.
        await asyncio.to_thread(restore, dsn, {FENCE: ()})
        await process.logged(PAUSED)
        async with unseen(own_mysql, accounts):
            await asyncio.to_thread(restore, dsn, earlier)
            (first,) = await ran("replay --missing", variables=as_operator)
            await restart(own_mysql)
        await eventually(lambda: problems(variables), lambda said: "receiver has paused" in said)
        (second,) = await ran("replay --missing", variables=as_operator)
        tasks += await results(1)
    assert (first.code, second.code) == (0, 0)
    assert (await orders(dsn), await problems(variables)) == (dict.fromkeys(tasks, 1), "")


@pytest.mark.long
async def test_a_server_that_restarts_in_an_earlier_state_stops_nothing(variables, results, own_mysql, accounts):
    variables = variables | HANDLER | {"ORBIT_RECEIVER_DSN": accounts.run.render(), "RECEIVER_AUTO_REPLAY": "1"}
    async with quick_consumer(variables) as process:
        tasks = await results(1)
        earlier = await backup(accounts.admin)
        tasks += await results(2)
        async with unseen(own_mysql, accounts):  # as in the restore of a disk's snapshot
            await restart(own_mysql)
            await asyncio.to_thread(restore, accounts.admin, earlier)
        await process.logged(BACK, within_s=60)
        tasks += await results(1)
    assert (await orders(accounts.admin), await problems(variables)) == (dict.fromkeys(tasks, 1), "")


@pytest.mark.long
async def test_storing_does_not_wait_for_the_row_of_the_fence(receiver, shop, variables, results):
    async with quick_consumer(variables | CREDIT) as process, admin.session(shop) as other:
        await process.logged(message("consuming"))
        await other.sql("BEGIN")
        assert await other.sql(f"SELECT 1 FROM {FENCE} FOR UPDATE")
        await assert_each_once(receiver, await results(2))


@pytest.mark.long
async def test_the_alarms_that_0_3_0_has_guessed_are_not_reported(receiver, variables, api):
    notes = {
        "restore:" + "0" * 32: '[["orders"],["receiver_inbox"],true]',
        "tables_in_use": '{"server":"a/1","tables":{"orders":["2026-01-01 00:00:00","0"]}}',
        "mistake:second_name:" + "0" * 64: '["second_name","shop.py:7",""]',
    }
    for name, value in notes.items():
        await receiver.sql(
            "INSERT INTO receiver_state VALUES ('task-result-view', %s, %s, %s, NOW())", api.queue_id, name, value
        )
    assert await problems(variables | HANDLER) == ""
