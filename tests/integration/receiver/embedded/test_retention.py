"""With a short retention, an embedded installation forgets everything, under load and through restarts."""

import asyncio
import importlib
import os
import signal
import subprocess
import sys
from contextlib import suppress

import pytest

from tests.support.checkout import ROOT
from tests.support.processes.waiting import DEADLINE_S, eventually
from tests.support.receiver.apps import jobs
from tests.support.receiver.fixtures.commands import ran
from tests.support.receiver.fixtures.process import message

MODULE = "tests.support.receiver.celery_apps.retention_jobs"
CELERY = f"{MODULE}:app"
ARGUMENT = "a-customers-secret"
ALARMS = {"events missing", "events lost for good", "missing events not checked", "old tasks not removed"}
BY_PERIOD = {"orbit_task_sums", "orbit_sum_watermarks"}
"""They get their first rows after a minute, and then one for each period of the last day."""
BY_OWN_RULE = {"orbit_kept_keys", "receiver_revocations"}
"""Whatever the retention, the digests of keys stay for ever, and revocations for 30 days."""
LAST_FEW = {"orbit_removed_deliveries": 400}
"""It has the last hundred, and those that were acknowledged together with the first of them."""


async def columns(embedded):
    """All tables of the database with their columns, except the application's own."""
    rows = await embedded.sql(
        "SELECT TABLE_NAME AS name, GROUP_CONCAT(CONCAT('CAST(`', COLUMN_NAME, '` AS BINARY)')) AS columns"
        " FROM information_schema.COLUMNS WHERE TABLE_SCHEMA = DATABASE() AND TABLE_NAME <> 'notes'"
        " AND DATA_TYPE REGEXP 'char|text|blob|json|binary' GROUP BY TABLE_NAME"
        " UNION SELECT TABLE_NAME, NULL FROM information_schema.TABLES WHERE TABLE_SCHEMA = DATABASE()"
        " AND TABLE_NAME <> 'notes' ORDER BY columns"
    )
    return {row["name"]: row["columns"] or "''" for row in rows}


async def counts_when(embedded, holds, *, text="", within_s=DEADLINE_S):
    """Count the rows that contain a text, for each table that has any, until the counts meet a condition."""
    query = " UNION ALL ".join(
        f"SELECT '{table}' AS name, COUNT(*) AS found FROM `{table}` WHERE LOCATE('{text}', CONCAT_WS('', {names}))"
        for table, names in (await columns(embedded)).items()
    )

    async def counts():
        return {row["name"]: row["found"] for row in await embedded.sql(query) if row["found"]}

    return await eventually(counts, holds, within_s=within_s)


class Load:
    """Sends tasks that end in every way, until it is stopped."""

    def __init__(self, forgetful):
        self._forgetful = forgetful
        self.sent = 0

    def send(self):
        forgetful = self._forgetful
        forgetful.once.delay(ARGUMENT, self.sent)
        self.sent += 1
        if self.sent == 1:  # into receiver_bodies
            forgetful.echo.delay(ARGUMENT * 30_000)
            forgetful.fail.delay(ARGUMENT * 30_000)
        for task in (forgetful.echo, forgetful.fail, forgetful.again, forgetful.give_up):
            task.delay(ARGUMENT)

    async def until(self, stop):
        while not stop.is_set():
            await asyncio.to_thread(self.send)
            with suppress(TimeoutError):
                await asyncio.wait_for(stop.wait(), 0.5)


@pytest.fixture
def load(embedded, monkeypatch):
    monkeypatch.setenv("ORBIT_RECEIVER_DSN", embedded.dsn.render())
    module = importlib.import_module(MODULE)
    yield Load(module)
    module.app.conf.broker_transport = None  # so that no later message is taken for this app's
    del sys.modules[MODULE]


@pytest.mark.long
async def test_every_table_stops_growing_and_no_argument_is_left(embedded, load):
    variables = {"RECEIVER_RETENTION": "1s,failed=3s", "RECEIVER_HANDLER": CELERY}
    sizes, families, log = [], [], []

    async def shift():
        """Two new workers take a steady load. Checks run while they remove it."""
        async with embedded.working(app=CELERY, **variables) as one, embedded.working(app=CELERY, **variables) as two:
            stop = asyncio.Event()
            sending = asyncio.create_task(load.until(stop))
            try:
                await counts_when(embedded, lambda found: "orbit_tasks" in found, text=ARGUMENT)
                await one.logged(message("old tasks removed"), count=2)
                one.send(signal.SIGTERM)
                checks = ("verify --platform", "replay --missing")
                answers = await ran(*checks, variables=embedded.variables | variables)
            finally:
                stop.set()
                await sending
            assert [answer.code for answer in answers] == [0, 0], answers
            assert answers[1].out.startswith("applied=0 stale=0 refused=0")
            await counts_when(embedded, lambda found: not found, text=ARGUMENT, within_s=90)
            sizes.append(await counts_when(embedded, lambda found: "receiver_outbox" not in found))
            # These rows go in a later pass than their tasks, so their number depends on the moment.
            notes = {row["name"] for row in await embedded.sql("SELECT name FROM receiver_state")}
            families.append({name for name in notes if name.startswith("family:")})
            sizes[-1]["receiver_state"] = len(notes - families[-1])
            (status,) = await ran("status", variables=embedded.variables | variables)
            assert status.code == 0, status
            two.send(signal.SIGTERM)
            assert [(await worker.ended())[0] for worker in (one, two)] == [0, 0]
            log.extend(one.log + two.log)

    await shift()
    # Orbit remembers a worker for a day after its end.
    await embedded.sql("UPDATE orbit_worker_instances SET session_until = session_until - INTERVAL 2 DAY")
    await shift()

    assert families[0].isdisjoint(families[1])
    allowed = sizes[0] | LAST_FEW
    assert {name for name, size in sizes[1].items() if size > allowed.get(name, 0)} <= BY_PERIOD | BY_OWN_RULE, sizes
    assert sorted(int(number) for number, _ in await embedded.notes()) == list(range(load.sent))
    assert [line for line in log if line["message"] in ALARMS] == []


@pytest.mark.long
@pytest.mark.usefixtures("load")
async def test_a_chain_that_was_retried_with_success_cannot_be_retried_again(embedded, tmp_path):
    forgetful, repaired = sys.modules[MODULE], tmp_path / "repaired"
    chain = forgetful.fragile.s(str(repaired)).set(task_id="first") | forgetful.once.s(1)

    async def retry():
        command = [sys.executable, ROOT / "cmd" / "orbit", "task", "retry", "first"]
        variables = {"PATH": os.environ["PATH"], **embedded.variables}
        return await asyncio.to_thread(subprocess.run, command, env=variables, capture_output=True, text=True)

    async with embedded.working(app=CELERY, RECEIVER_RETENTION="1s,failed=1h"):
        await asyncio.to_thread(chain.delay)
        await eventually(lambda: embedded.sql("SELECT 1 FROM receiver_task_views WHERE state = 'FAILED'"))
        repaired.write_text("repaired")
        assert (await retry()).returncode == 0
        await eventually(embedded.notes)
        of_tasks = {"orbit_tasks", "receiver_inbox", "receiver_task_views", "receiver_outbox"}
        await counts_when(embedded, of_tasks.isdisjoint)
        assert "there is no task first" in (await retry()).stderr
    assert await embedded.notes() == [("1", "")]


@pytest.mark.long
async def test_by_default_finished_tasks_go_after_a_week_and_failed_ones_after_a_month(embedded):
    ends = {"new": "ok", "old": "ok", "old-failure": "fail", "older-failure": "fail", "older-review": "raise"}
    await embedded.commit(*(jobs.moody.statement([end], key=key) for key, end in ends.items()))
    async with embedded.working():
        query = "SELECT 1 FROM orbit_deliveries WHERE state = 'ACKED'"
        await eventually(lambda: embedded.sql(query), lambda rows: len(rows) == len(ends))
    days = "CASE WHEN operation_key LIKE 'older%%' THEN 31 WHEN operation_key LIKE 'old%%' THEN 8 ELSE 6 END"
    times = ("t.updated_at", "d.updated_at", "e.occurred_at", "v.updated_at", "i.accepted_at")
    await embedded.sql(
        "UPDATE orbit_tasks AS t JOIN orbit_events AS e USING (task_id) JOIN orbit_deliveries AS d USING (event_id)"
        " JOIN receiver_inbox AS i ON i.event_id = e.event_id JOIN receiver_task_views AS v ON v.task_id = t.task_id"
        f" SET {', '.join(f'{one} = {one} - INTERVAL ({days}) DAY' for one in times)}"
    )
    await embedded.sql("DELETE FROM receiver_state WHERE name = 'retention_position'")  # it has not aged

    async with embedded.working() as worker:
        await worker.logged(message("old tasks removed"))

    for table in ("orbit_tasks", "receiver_outbox"):
        rows = await embedded.sql(f"SELECT operation_key FROM {table}")
        assert {row["operation_key"] for row in rows} == {"new", "old-failure", "older-review"}
