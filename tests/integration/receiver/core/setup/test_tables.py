"""The check of the tables and of the node with which every command starts, and the mode with only two tables."""

import signal
from importlib import import_module
from importlib.util import spec_from_file_location

import pytest

from orbit.sdk import NodeTooOld
from receiver import Receiver
from receiver.core.records.migrate import STEPS
from receiver.core.records.schema import SHAPES, metadata
from receiver.core.setup import StartRefused
from receiver.core.setup.tables import ALL_TABLES, check_tables_of
from tests.support.database import admin
from tests.support.receiver.fixtures.database import NAME
from tests.support.receiver.fixtures.process import ReceiverProcess, cancelled_task, deliveries, message, outcome

HANDLER = {"RECEIVER_HANDLER": "tests.support.receiver.handlers.shop_handler:on_result"}
COMMANDS = ("consume", "status", "verify", "dismiss", "bind", "replay --missing", "prune --older-than 9d")


async def grant_only(receiver, tables, privileges="SELECT, INSERT, UPDATE"):
    run = receiver.dsns.run
    await receiver.sql("REVOKE ALL, GRANT OPTION FROM %s", run.user)
    for table in tables:
        await receiver.sql(f"GRANT {privileges} ON `{run.database}`.`{table}` TO %s", run.user)


async def test_an_earlier_version_is_refused_with_both_versions(ran, variables, receiver):
    await receiver.sql("ALTER TABLE receiver_outbox DROP COLUMN row_id")
    wanted = (f"needs version {STEPS[-1].version} ", f"sees version {STEPS[-2].version},", "receiver migrate")
    for answer in await ran(*COMMANDS, "doctor", variables=variables):
        assert (answer.code, all(part in f"{answer.out}{answer.said}" for part in wanted)) == (1, True), answer
        first_command = f"{answer.out}{answer.said}".partition("which lacks")[2].split("`")[1]
        assert first_command == "receiver migrate"


async def test_the_next_version_is_accepted(variables, receiver):
    await receiver.sql(
        f"CREATE TABLE receiver_next (id INT PRIMARY KEY) COMMENT 'Result Inbox, version {len(STEPS) + 2}'"
    )
    await receiver.sql("ALTER TABLE receiver_state ADD added INT NULL, ADD KEY by_added (added)")
    async with Receiver(variables=variables) as started:
        assert started.running


@pytest.mark.parametrize("privileges", [None, "INSERT, UPDATE"])
async def test_without_select_on_revocations_the_start_is_refused_until_its_advice_is_followed(
    ran, variables, receiver, api, platform_dsn, privileges
):
    run = receiver.dsns.run
    await grant_only(receiver, metadata.tables.keys() - {"receiver_revocations"})
    if privileges:
        await receiver.sql(f"GRANT {privileges} ON `{run.database}`.receiver_revocations TO %s", run.user)
    await cancelled_task(api)
    (refused,) = await ran("consume", variables=variables)
    assert (refused.code, "receiver_revocations" in refused.said[-1]) == (1, True)
    assert [row["attempts"] for row in await deliveries(platform_dsn, variables["ORBIT_SUBSCRIPTION_ID"])] == [0]

    grant = refused.said[-1][refused.said[-1].index("GRANT ") :]
    await receiver.sql(grant)
    assert not await check_tables_of(run, writes=ALL_TABLES)


@pytest.mark.with_features
async def test_without_select_on_revocations_no_worker_starts(ran, variables, receiver):
    await grant_only(receiver, metadata.tables.keys() - {"receiver_revocations"})
    (refused,) = await ran("work tests.support.receiver.apps.jobs:app", variables=variables)
    assert (refused.code, "receiver_revocations" in refused.said[-1]) == (1, True), refused


async def test_the_privileges_of_a_role_count(receiver):
    run, role = receiver.dsns.run, f"role_{receiver.dsns.run.user}"
    await grant_only(receiver, ())
    await receiver.sql("CREATE ROLE %s", role)
    await receiver.sql(f"GRANT SELECT ON `{run.database}`.* TO %s", role)
    await receiver.sql("GRANT %s TO %s", role, run.user)
    await receiver.sql("SET DEFAULT ROLE ALL TO %s", run.user)
    assert not await check_tables_of(run)
    with pytest.raises(StartRefused, match="lacks INSERT, UPDATE"):
        await check_tables_of(run, writes=ALL_TABLES)
    for table in metadata.tables:
        await receiver.sql(f"GRANT INSERT, UPDATE ON `{run.database}`.`{table}` TO %s", role)
    assert not await check_tables_of(run, writes=ALL_TABLES)


@pytest.mark.long
@pytest.mark.parametrize("others", ["hidden", "missing"])
async def test_two_tables_suffice_without_a_handler(ran, variables, receiver, api, others):
    if others == "hidden":
        await grant_only(receiver, SHAPES)
    else:
        await receiver.sql(f"DROP TABLE {', '.join(metadata.tables.keys() - SHAPES.keys())}")
    (demo,) = await ran("demo", variables=variables)
    assert demo.code == 0, demo
    async with ReceiverProcess("consume", "--http", "127.0.0.1:0", variables=variables) as process:
        await cancelled_task(api)
        await process.logged(outcome("applied"))
        process.send(signal.SIGTERM)
        assert await process.ended() == (0, "")
    assert [line for line in process.log if line["level"].lower() != "info"] == await process.logged(
        message("no quarantine")
    )

    status, doctor = await ran("status --json", "doctor", variables=variables)
    assert (status.code, status.objects[0]["mode"], doctor.code) == (0, "inbox_only", 0), (status, doctor)
    (refused,) = await ran("consume", variables=variables | HANDLER)
    assert (refused.code, "receiver migrate" in refused.said[-1]) == (1, True)


async def test_a_handler_does_not_start_without_a_patch_that_guards_its_writes(variables, monkeypatch):
    monkeypatch.delattr("warnings._warn_unawaited_coroutine")
    async with Receiver(variables=variables) as started:
        assert started.running
    with pytest.raises(StartRefused, match="missing await"):
        async with Receiver(variables=variables | HANDLER):
            pass


async def test_a_handler_does_not_start_if_such_a_patch_cannot_be_checked(variables, monkeypatch, tmp_path):
    module = import_module("sqlalchemy.orm.session")
    monkeypatch.setattr(module, "__spec__", spec_from_file_location(module.__name__, tmp_path / "gone.py"))
    with pytest.raises(StartRefused, match="cannot be read"):
        async with Receiver(variables=variables | HANDLER):
            pass


@pytest.mark.long
async def test_no_delivery_is_taken_before_the_fence_is_raised(variables, receiver, api, platform_dsn):
    await cancelled_task(api)
    async with admin.session(receiver.dsns.admin) as other:
        await other.sql("BEGIN")
        await other.sql("INSERT INTO 0_receiver_fence VALUES (%s, %s, NOW(), 0)", NAME, api.queue_id)
        async with ReceiverProcess("consume", variables=variables) as process:
            await process.logged(lambda line: line.get("errno") == 1205 and line.get("probes") == 2)
            assert [row["attempts"] for row in await deliveries(platform_dsn, variables["ORBIT_SUBSCRIPTION_ID"])] == [
                0
            ]
            await other.sql("ROLLBACK")
            await process.logged(outcome("applied"))


async def test_a_node_of_an_earlier_release_is_refused(ran, variables, api, monkeypatch):
    monkeypatch.setattr("orbit.server.web.http.routes.VERSION", "0.12.0")
    with pytest.raises(NodeTooOld):
        async with Receiver(variables=variables):
            pass
    for answer in await ran(*COMMANDS[:2], *COMMANDS[3:], "doctor", "demo", variables=variables):
        assert (answer.code, "0.12.0" in f"{answer.out}{answer.said}") == (1, True), answer
    assert "binding" not in (await api.http.get(f"/v1/subscriptions/{variables['ORBIT_SUBSCRIPTION_ID']}")).json()
