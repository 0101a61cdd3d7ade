"""Deploys of the result backend and of `after`: tables that are missing, few privileges, and other workers."""

from asyncio import to_thread
from contextlib import asynccontextmanager

import pytest
from celery import chord
from kombu.exceptions import OperationalError

from orbit.protocol.json.values import new_id
from tests.support.processes.waiting import eventually
from tests.support.receiver.apps import jobs
from tests.support.receiver.celery_apps import flow_jobs as flows
from tests.support.receiver.celery_apps import remote_control_jobs as controlled
from tests.support.receiver.fixtures.commands import ran
from tests.support.receiver.fixtures.process import ReceiverProcess, message, receiver_variables

NEW_TABLES = ("receiver_results", "receiver_joins", "receiver_members")
CELERY_APP = {"RECEIVER_HANDLER": f"{controlled.__name__}:app"}
WITH_BACKEND = CELERY_APP | {"CONTROLLED_SETTINGS": repr({"result_backend": "receiver.celery:Backend"})}
APP = {"RECEIVER_HANDLER": f"{jobs.__name__}:app"}
OTHER_BACKEND = message("workers have another result backend")


@pytest.fixture
def variables(tmp_path, node, credentials, receiver, shop, monkeypatch):
    monkeypatch.setenv("ORBIT_RECEIVER_DSN", shop.dsn)
    return receiver_variables(tmp_path, url=node.base_url, credentials=credentials, dsn=receiver.dsns.run)


@pytest.fixture
async def version_8(shop):
    await shop.sql(f"DROP TABLE {', '.join(NEW_TABLES)}")


@pytest.fixture
async def account(receiver, shop):
    """The variable for an account that has privileges on single tables: on all but the new ones."""
    user = f"u{new_id()[:16]}"
    await shop.sql("CREATE USER %s IDENTIFIED BY 'only for tests'", user)
    for row in await shop.sql("SHOW TABLES"):
        if (table := next(iter(row.values()))) not in NEW_TABLES:
            await shop.sql(f"GRANT SELECT, INSERT, UPDATE ON `{table}` TO %s", user)
    yield user, {"ORBIT_RECEIVER_DSN": receiver.dsns.run.with_account(user, "only for tests").render()}
    await shop.sql("DROP USER %s", user)


@asynccontextmanager
async def working(variables, *options):
    async with ReceiverProcess("work", *options, variables=variables) as process:
        await process.logged(message("working"))
        yield process


def complaints(process):
    return [line for line in process.log if line["level"] != "info"] + process.noise


async def test_before_the_migration_no_worker_starts_and_senders_are_told_to_migrate(variables, shop, version_8):
    await to_thread(controlled.mail.delay)
    refused = await ran.one("work", variables=variables | WITH_BACKEND)
    assert refused.code == 1
    assert [word for word in (*NEW_TABLES, "receiver migrate") if word not in refused.said[-1]] == [], refused
    assert await shop.sql("SELECT state FROM receiver_outbox") == [{"state": "waiting"}]

    for use in (lambda: flows.app.AsyncResult("a").state, chord([flows.echo.s(1)], flows.gather.s()).delay):
        with pytest.raises(OperationalError, match="receiver migrate"):
            await to_thread(use)
    assert len(await shop.sql("SELECT 1 FROM receiver_outbox")) == 1


async def test_a_worker_names_the_tables_on_which_it_lacks_a_privilege(variables, shop, account):
    user, login = account
    granted = ("SELECT, INSERT, UPDATE", "SELECT, INSERT", "SELECT, UPDATE")
    for table, privileges in zip(NEW_TABLES, granted, strict=True):
        await shop.sql(f"GRANT {privileges} ON {table} TO %s", user)
    refused = await ran.one("work", variables=variables | login | WITH_BACKEND)
    assert refused.code == 1
    assert [table in refused.said[-1] for table in NEW_TABLES] == [False, True, True]


@pytest.mark.long
@pytest.mark.parametrize(("migrated", "single_tables"), [(False, False), (False, True), (True, True)])
@pytest.mark.parametrize("app", [APP, CELERY_APP], ids=["App", "Celery"])
async def test_who_uses_neither_feature_needs_none_of_the_new_tables(
    variables, shop, account, app, migrated, single_tables
):
    if not migrated:
        await shop.sql(f"DROP TABLE {', '.join(NEW_TABLES)}")
    variables |= app | (account[1] if single_tables else {})
    if app is APP:
        await shop.commit(jobs.mail.statement(key="a"))
    else:
        await to_thread(controlled.mail.delay)
    async with working(variables) as process:
        await eventually(lambda: shop.sql("SELECT 1 FROM receiver_task_views WHERE state = 'SUCCEEDED'"))
        answers = await ran("status", "doctor", "outbox list", variables=variables)
    assert [answer.code for answer in answers] == [0, 0, 0], answers
    assert complaints(process) == []


@pytest.mark.long
async def test_a_task_with_after_waits_loudly_for_the_migration(variables, receiver, shop, version_8):
    await shop.commit(jobs.mail.statement(key="first"), jobs.mail.statement(key="second", after=["first"]))
    async with working(variables | APP) as process:
        await process.logged(lambda line: line["level"] != "info" and "receiver migrate" in str(line))
        assert await eventually(shop.notes) == [("first", "sent")]
        status = await ran.one("status", variables=variables | APP)
        assert (status.code, "receiver migrate" in f"{status.out} {status.said}") == (1, True), status

        await ran.one("migrate", variables={"ORBIT_RECEIVER_DSN": receiver.dsns.admin.render()})
        await shop.sql("UPDATE receiver_outbox SET due_at = UTC_TIMESTAMP(6)")  # instead of waiting for the next look
        assert await eventually(shop.notes, lambda notes: len(notes) == 2) == [("first", "sent"), ("second", "sent")]


@pytest.mark.long
async def test_a_rolling_change_of_the_backend_goes_on_and_names_the_other_workers(variables):
    async def warnings_of_a_start():
        async with working(variables | WITH_BACKEND, "-n", "new@one") as process:
            return [line["workers"] for line in process.log if OTHER_BACKEND(line)]

    async with working(variables | CELERY_APP, "-n", "old@one"), working(variables | WITH_BACKEND, "-n", "new@two"):
        # On a loaded machine, an answer can be too late for a start.
        assert await eventually(warnings_of_a_start, within_s=120) == ["old@one"]
    assert await warnings_of_a_start() == []  # both were killed


@pytest.mark.long
async def test_a_worker_starts_if_it_cannot_ask_the_others(variables, shop, account):
    user, login = account
    await shop.sql("REVOKE SELECT, INSERT, UPDATE ON receiver_control FROM %s", user)
    for table in NEW_TABLES:
        await shop.sql(f"GRANT SELECT, INSERT, UPDATE ON {table} TO %s", user)
    sent = await to_thread(chord([flows.echo.s(1), flows.once.s(2)], flows.gather.s()).delay)
    async with working(variables | login | {"RECEIVER_HANDLER": f"{flows.__name__}:app"}) as process:
        assert await to_thread(sent.get, timeout=60) == [1, 2]
    assert [line["message"] for line in complaints(process)] == ["other workers not asked"]
