"""Deploys of the result backend: missing tables, and other workers."""

from asyncio import to_thread
from contextlib import asynccontextmanager

import pytest
from celery import chord
from kombu.exceptions import OperationalError

from tests.support.processes.waiting import eventually
from tests.support.receiver.celery_apps import flow_jobs as flows
from tests.support.receiver.celery_apps import remote_control_jobs as controlled
from tests.support.receiver.fixtures.commands import ran
from tests.support.receiver.fixtures.process import ReceiverProcess, message, receiver_variables

NEW_TABLES = ("receiver_results", "receiver_joins", "receiver_members")
CELERY_APP = {"RECEIVER_HANDLER": f"{controlled.__name__}:app"}
WITH_BACKEND = CELERY_APP | {"CONTROLLED_SETTINGS": repr({"result_backend": "receiver.celery:Backend"})}
OTHER_BACKEND = message("workers have another result backend")


@pytest.fixture
def variables(tmp_path, node, credentials, receiver, shop, monkeypatch):
    monkeypatch.setenv("ORBIT_RECEIVER_DSN", shop.dsn)
    return receiver_variables(tmp_path, url=node.base_url, credentials=credentials, dsn=receiver.dsns.run)


@asynccontextmanager
async def working(variables, *options):
    async with ReceiverProcess("work", *options, variables=variables) as process:
        await process.logged(message("working"))
        yield process


async def test_before_the_migration_no_worker_starts_and_senders_are_told_to_migrate(variables, shop):
    await shop.sql(f"DROP TABLE {', '.join(NEW_TABLES)}")
    await to_thread(controlled.mail.delay)
    refused = await ran.one("work", variables=variables | WITH_BACKEND)
    assert refused.code == 1
    assert [word for word in ("receiver_results", "receiver migrate") if word not in refused.said[-1]] == [], refused
    assert await shop.sql("SELECT state FROM receiver_outbox") == [{"state": "waiting"}]

    for use in (lambda: flows.app.AsyncResult("a").state, chord([flows.echo.s(1)], flows.gather.s()).delay):
        with pytest.raises(OperationalError, match="receiver migrate"):
            await to_thread(use)
    assert len(await shop.sql("SELECT 1 FROM receiver_outbox")) == 1


@pytest.mark.long
async def test_a_rolling_change_of_the_backend_goes_on_and_names_the_other_workers(variables):
    async def warnings_of_a_start():
        async with working(variables | WITH_BACKEND, "-n", "new@one") as process:
            return [line["workers"] for line in process.log if OTHER_BACKEND(line)]

    async with working(variables | CELERY_APP, "-n", "old@one"), working(variables | WITH_BACKEND, "-n", "new@two"):
        # On a loaded machine, an answer can be too late for a start.
        assert await eventually(warnings_of_a_start, within_s=120) == ["old@one"]
    assert await warnings_of_a_start() == []  # both were killed
