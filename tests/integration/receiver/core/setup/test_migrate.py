"""Tables of older receivers are brought up to date, whatever interrupts it. Changed tables are refused."""

from __future__ import annotations

import asyncio
import signal
from dataclasses import replace
from typing import TYPE_CHECKING, Final

import pytest

from orbit.mysql.errors import NotCommitted
from orbit.mysql.statement import Statement
from receiver.core.records import migrate as module
from receiver.core.records.migrate import STEPS, MigrationRefused, MigrationStep, migrate
from receiver.core.records.schema import ddl
from receiver.core.setup.install import init
from tests.support.database import admin
from tests.support.processes.waiting import eventually
from tests.support.receiver.fixtures.commands import Commands
from tests.support.receiver.fixtures.manual_examples import engine_of
from tests.support.receiver.fixtures.process import ReceiverProcess, message
from tests.support.receiver.programs.pause_maintenance import MORE

if TYPE_CHECKING:
    from orbit.mysql.dsn import DSN
    from tests.support.database.servers import ReceiverDSNs


async def comment(dsn: DSN) -> str:
    ((text,),) = await admin.sql(
        dsn,
        "SELECT TABLE_COMMENT FROM information_schema.TABLES WHERE TABLE_SCHEMA = DATABASE()"
        " AND TABLE_NAME = 'receiver_quarantine'",
    )
    return str(text)


@pytest.fixture
async def old(receiver_dsns: ReceiverDSNs) -> ReceiverDSNs:
    """A database with the two tables of the first version, and an account that can migrate it."""
    for statement in (*ddl(), f"GRANT SELECT ON `{receiver_dsns.init.database}`.* TO '{receiver_dsns.init.user}'@'%'"):
        await admin.sql(receiver_dsns.admin, statement)
    return receiver_dsns


NOTHING = "the receiver's tables are up to date"


async def test_a_check_says_what_is_missing_and_changes_nothing(ran: Commands, old: ReceiverDSNs) -> None:
    async def answer(dsn: DSN, *options: str) -> tuple[int, str, list[str]]:
        return (await ran.one("migrate", *options, variables={"ORBIT_RECEIVER_DSN": dsn.render()}))[:3]

    missing = [f"missing: create the table receiver_{name}" for name in ("quarantine", "state", "outbox")]
    missing.append("missing: create the table 0_receiver_fence")
    missing += [f"missing: create the table receiver_{name}" for name in ("revocations", "bodies", "control")]
    missing += [f"missing: create the table receiver_{name}" for name in ("results", "joins", "members", "beat")]
    missing += [
        f"missing: create the table receiver_{name}" for name in ("receipts", "messages", "failures", "retries")
    ]
    missing.append("missing: create the table zzz_receiver_fence")
    assert await answer(old.run, "--check") == (1, "missing_steps=16\n", missing)
    assert await answer(old.init) == (0, "version=18\n", [one.replace("missing", "done") for one in missing])
    assert await answer(old.run, "--check") == (0, "version=18\n", [NOTHING])


WITHOUT_COLUMN = "ALTER TABLE receiver_outbox DROP COLUMN row_id, COMMENT = 'Result Inbox, version 4'"


async def test_a_column_that_the_account_may_not_add_is_printed(ran, receiver) -> None:
    await receiver.sql(WITHOUT_COLUMN)
    variables = {"ORBIT_RECEIVER_DSN": receiver.dsns.run.render()}
    refused = await ran.one("migrate", variables=variables)
    printed = "\n".join(refused.said)
    await receiver.sql(printed[printed.index("ALTER TABLE") :])
    assert (refused.code, (await ran.one("migrate", "--check", variables=variables)).code) == (1, 0)


async def test_a_column_waits_for_an_open_transaction_without_holding_up_others(receiver) -> None:
    await receiver.sql(WITHOUT_COLUMN)
    waiting = "SELECT 1 FROM information_schema.PROCESSLIST WHERE DB = DATABASE() AND INFO LIKE 'ALTER TABLE%%'"
    request = await asyncio.to_thread(engine_of(receiver.dsns.run).connect)
    try:
        await asyncio.to_thread(request.exec_driver_sql, "SELECT 1 FROM receiver_outbox")
        migration = asyncio.create_task(migrate(receiver.dsns.admin))
        await eventually(lambda: receiver.sql(waiting))
        assert not await receiver.sql("SELECT 1 FROM receiver_outbox")
    finally:
        await asyncio.to_thread(request.close)
    assert [step.column for step in await migration] == ["row_id"]


async def test_indexes_that_the_account_may_not_add_are_printed(ran, receiver, variables) -> None:
    """The quarantine of 0.3.0 has only its primary key, and so has the first inbox."""
    old = receiver.dsns
    await admin.sql(old.admin, "ALTER TABLE receiver_inbox DROP KEY by_task, DROP KEY by_time")
    await admin.sql(
        old.admin, f"DROP TABLE {', '.join(name for step in STEPS[2:] if not step.column for name in step.shapes)}"
    )
    await admin.sql(old.admin, f"GRANT SELECT ON `{old.init.database}`.* TO '{old.init.user}'")
    await admin.sql(old.admin, "ALTER TABLE receiver_quarantine DROP KEY by_state, DROP KEY by_event")
    as_init = {"ORBIT_RECEIVER_DSN": old.init.render()}
    migrated, checked = await ran("migrate", "migrate --check", variables=as_init)
    statements = [line for line in migrated.said if line.startswith("CREATE INDEX")]
    assert (migrated.code, checked.code, len(statements)) == (1, 1, 4)
    assert set(statements) <= set(checked.said)
    prune = "prune --tasks --older-than 1d"
    pruning = variables | {"ORBIT_RECEIVER_DSN": old.run.render(), "ORBIT_RECEIVER_PRUNE_DSN": old.admin.render()}
    (refused,) = await ran(prune, variables=pruning)
    assert (refused.code, "receiver migrate" in refused.said[-1]) == (1, True)

    for statement in statements:
        await admin.sql(old.admin, statement)
    assert [answer.code for answer in await ran("migrate --check", prune, variables=pruning)] == [0, 0]


async def test_an_index_waits_for_an_open_transaction_without_holding_up_others(old: ReceiverDSNs) -> None:
    await migrate(old.init)
    await admin.sql(old.admin, "ALTER TABLE receiver_inbox DROP KEY by_task, DROP KEY by_time")
    waiting = "SELECT 1 FROM information_schema.PROCESSLIST WHERE DB = DATABASE() AND STATE LIKE '%metadata lock'"
    async with admin.session(old.admin) as reader:
        await reader.sql("BEGIN")
        await reader.sql("SELECT * FROM receiver_inbox")
        migrating = asyncio.create_task(migrate(old.admin))
        await eventually(lambda: admin.sql(old.admin, waiting))
        assert await admin.sql(old.admin, "SELECT COUNT(*) FROM receiver_inbox") == [(0,)]
        assert not migrating.done()
        await reader.sql("COMMIT")
    assert len(await migrating) == 2
    assert list(await migrate(old.run, check=True)) == []


async def test_what_init_makes_needs_no_migration(receiver_dsns: ReceiverDSNs) -> None:
    await init(receiver_dsns.init)
    assert list(await migrate(receiver_dsns.run, check=True)) == []


async def test_a_migration_that_is_killed_between_two_steps_goes_on_there(old: ReceiverDSNs) -> None:
    variables = {"ORBIT_RECEIVER_DSN": old.admin.render()}
    async with ReceiverProcess(
        "migrate", variables=variables, module="tests.support.receiver.programs.pause_maintenance"
    ) as process:
        await process.logged(message("in the middle"))
        with pytest.raises(MigrationRefused, match="another migration of this database is still running"):
            await impatient(old.admin)
        process.send(signal.SIGKILL)
        assert (await process.ended())[0] == -signal.SIGKILL
    assert await comment(old.admin) == "Result Inbox, version 19"
    assert [step.version for step in await migrate(old.admin, steps=MORE)] == [20]
    assert await comment(old.admin) == "Result Inbox, version 20"
    # The deploy script of an older receiver still works, and leaves the newer tables alone.
    assert list(await migrate(old.admin, steps=STEPS)) == []
    assert await comment(old.admin) == "Result Inbox, version 20"


HELD: Final = MigrationStep(
    2,
    "create the table of version 2, with whether this connection has the lock",
    Statement(
        "CREATE TABLE receiver_quarantine (KEY by_state (held), KEY by_event (held))"
        " COMMENT 'Result Inbox, version 2' AS SELECT CONNECTION_ID() ="
        " IS_USED_LOCK(CONCAT('receiver-migrate-', LEFT(SHA2(DATABASE(), 256), 32))) AS held"
    ),
    {},
)


async def test_the_lock_is_held_during_a_step_however_long_the_wait_for_it_was(
    old: ReceiverDSNs, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The check for a switchover must keep a good connection, because the lock would be lost with it."""
    monkeypatch.setattr("orbit.mysql.connection.hosts.TRUSTED_S", -1.0)
    several = replace(old.admin, hosts=(old.admin.hosts[0], old.admin.hosts[0]))
    assert [step.version for step in await migrate(several, steps=[HELD])] == [2]
    assert await admin.sql(old.admin, "SELECT held FROM receiver_quarantine") == [(1,)]


async def impatient(dsn: DSN) -> None:
    """Migrate without waiting for the lock."""
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(module, "LOCK_TIMEOUT_S", 0)
        await migrate(dsn, steps=MORE)


@pytest.mark.parametrize(
    ("change", "reason"),
    [
        ("ALTER TABLE receiver_inbox MODIFY event JSON NOT NULL", "receiver_inbox.event type is json"),
        ("ALTER TABLE receiver_task_views DROP COLUMN state", "receiver_task_views.state is absent"),
        ("DROP TABLE receiver_inbox, receiver_task_views", "receiver init"),
    ],
)
async def test_tables_that_somebody_changed_are_refused_by_name(old: ReceiverDSNs, change: str, reason: str) -> None:
    await admin.sql(old.admin, change)
    with pytest.raises(MigrationRefused, match=reason):
        await migrate(old.init)
    assert "receiver_quarantine" not in {row[0] for row in await admin.sql(old.admin, "SHOW TABLES")}


async def test_a_quarantine_without_its_version_is_refused(old: ReceiverDSNs) -> None:
    await migrate(old.init)
    await admin.sql(old.admin, "ALTER TABLE receiver_quarantine COMMENT 'mine'")
    with pytest.raises(MigrationRefused, match="does not say which version"):
        await migrate(old.init, check=True)


async def test_an_account_without_a_privilege_changes_nothing(old: ReceiverDSNs) -> None:
    with pytest.raises(NotCommitted) as raised:
        await migrate(old.run)
    assert raised.value.errno == 1142
    await admin.sql(old.admin, f"REVOKE SELECT ON `{old.init.database}`.* FROM '{old.init.user}'@'%'")
    with pytest.raises(MigrationRefused, match="it also needs the privilege SELECT"):
        await migrate(old.init)


async def test_several_at_the_same_time_are_one(old: ReceiverDSNs) -> None:
    done = await asyncio.gather(*(migrate(old.init) for _ in range(3)))
    assert sorted(len(steps) for steps in done) == [0, 0, sum(not step.column for step in STEPS)]
