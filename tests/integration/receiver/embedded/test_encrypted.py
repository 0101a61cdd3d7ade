"""Encrypted tasks with a real worker: what its database and its pages reveal, and what waits for a key."""

import json
import sys
from asyncio import to_thread
from contextlib import asynccontextmanager
from pathlib import Path

import pytest

from orbit.protocol.json.values import new_id
from tests.faults.database.test_embedded_restore import take
from tests.integration.receiver.embedded.test_mode import orbit
from tests.integration.receiver.embedded.test_page import ANY_PORT, visitor
from tests.support.database.revealing import NEW_KEY, OLD_KEY, binary_log, reveals, tables_with
from tests.support.processes.forked import python
from tests.support.processes.waiting import eventually
from tests.support.receiver.apps import secret_jobs as jobs
from tests.support.receiver.fixtures.commands import ran
from tests.support.receiver.fixtures.embedded import embedded, node_of, own_database  # noqa: F401 - fixtures

# ruff: noqa: F811 - the fixtures

pytestmark = pytest.mark.long

APP = f"{jobs.__name__}:celery"
KEYS = "RECEIVER_ENCRYPTION_KEYS"
PAGES_OF_A_TASK = ("/task?documents=on&id=", "/find?only=1&documents=on&id=", "/tasks/find?text=1&id=")
UNFINISHED = (
    "SELECT 1 FROM receiver_outbox WHERE state = 'waiting' UNION SELECT 1 FROM orbit_tasks"
    " WHERE state IN ('WAITING', 'LEASED', 'RUNNING') UNION SELECT 1 FROM orbit_deliveries"
    " WHERE state IN ('PENDING', 'LEASED')"
)


@pytest.fixture
async def log_start(embedded):
    """The length of the binary log before the test. All earlier tests have written to it, so it is slow to search."""
    return len(await binary_log(embedded.sql) or b"")


async def places_with(secret, embedded, client, log_start):
    """Return all that reveals a secret, once nothing is left to do."""
    await eventually(lambda: embedded.sql(UNFINISHED), lambda rows: not rows)
    ids = [row["task_id"] for row in await embedded.sql("SELECT task_id FROM orbit_tasks")]
    paths = ["/", "/list", "/machinery", *(path + one for one in ids for path in PAGES_OF_A_TASK)]
    answers = [await client.get(path, follow_redirects=True) for path in paths]
    assert {one.status_code for one in answers} == {200}
    pages = [one.content for one in answers]
    searched = {
        "a page": b"".join(pages),
        "the dump": await to_thread(take, embedded.admin, "MySQL", "--single-transaction"),
    }
    if (log := await binary_log(embedded.sql)) is not None:
        searched["the binary log"] = log[log_start:]
    return {
        *await tables_with(embedded.sql, secret),
        *(name for name, data in searched.items() if reveals(data, secret)),
    }


@asynccontextmanager
async def after_all_tasks(embedded, secret, *options, **variables):
    async with (
        embedded.working("--page", ANY_PORT, *options, app=APP, **variables) as worker,
        visitor(worker) as client,
    ):
        sender = await python("-m", jobs.__name__, secret, env=embedded.variables | variables)
        _, complaints = await sender.communicate()
        assert sender.returncode == 0, complaints.decode()
        (refused,) = await eventually(lambda: embedded.sql("SELECT delivery_id FROM receiver_quarantine"))
        discarded = await ran.one("quarantine", "discard", refused["delivery_id"], variables=embedded.variables)
        assert discarded.code == 0, discarded
        yield worker, client


@pytest.mark.parametrize("backend", ["ours", "files"])
async def test_no_table_binary_log_dump_or_page_reveals_the_secret(embedded, log_start, tmp_path, backend):
    secret, variables = f"secret-{new_id()}", {KEYS: OLD_KEY}
    if backend == "files":
        variables["SECRET_JOBS_BACKEND"] = f"file://{tmp_path}"
    async with after_all_tasks(embedded, secret, **variables) as (worker, client):
        assert await places_with(secret, embedded, client, log_start) == set()
        assert {said[::-1].rstrip("!") for _, said in await embedded.notes()} == {secret}
        assert secret not in str([worker.log, worker.noise])
        (failed,) = await embedded.sql("SELECT task_id FROM orbit_tasks WHERE handler = 'secrets.refuse'")
        page = (await client.get(f"/task?id={failed['task_id']}")).text
        assert "<b>PermissionError</b>: encrypted" in page
        if sys.platform == "linux":
            assert OLD_KEY.encode() not in Path(f"/proc/{node_of(worker.pid)}/environ").read_bytes()


async def test_a_hook_that_fails_does_not_reveal_the_secret(embedded, monkeypatch):
    monkeypatch.setenv("ORBIT_RECEIVER_DSN", embedded.dsn.render())
    monkeypatch.setenv(KEYS, OLD_KEY)
    await to_thread(jobs.with_broken_hook.delay, secret := f"secret-{new_id()}")
    async with embedded.working(app=APP, **{KEYS: OLD_KEY}) as worker:
        await worker.logged(lambda line: line["logger"] == "py.warnings" and "fail_again" in str(line))
        await eventually(lambda: embedded.sql(UNFINISHED), lambda rows: not rows)
    assert secret not in str([worker.log, worker.noise])


async def test_the_search_finds_the_secret_of_plain_tasks(embedded, log_start):
    secret = f"secret-{new_id()}"
    async with after_all_tasks(embedded, secret, SECRET_JOBS_PLAIN="1") as (_, client):
        found = await places_with(secret, embedded, client, log_start)
    tables = {"receiver_outbox", "receiver_bodies", "receiver_results", "receiver_inbox", "receiver_quarantine"}
    assert found >= {*tables, "orbit_tasks", "orbit_attempts", "a page", "the dump"}
    assert "the binary log" in found or await binary_log(embedded.sql) is None


@pytest.mark.parametrize("keys", [{}, {KEYS: NEW_KEY}], ids=["no key", "another key"])
async def test_a_task_waits_for_a_worker_with_its_key_and_status_says_so(embedded, monkeypatch, keys):
    monkeypatch.setenv("ORBIT_RECEIVER_DSN", embedded.dsn.render())
    monkeypatch.setenv(KEYS, OLD_KEY)
    waiting, plain = await to_thread(jobs.heard.delay, "secret"), await to_thread(jobs.echo.delay, 1)

    async def status():
        return json.loads((await ran.one("status", "--json", variables=embedded.variables)).out)

    async with embedded.working("--page", ANY_PORT, app=APP, **keys) as worker, visitor(worker) as client:
        assert await to_thread(plain.get, timeout=60) == 1
        key_id = (await embedded.sql("SELECT handler_version FROM orbit_tasks WHERE state = 'WAITING'"))[0]
        key_id = key_id["handler_version"].removeprefix("encrypted-")[:8]
        said = await status()
        assert (said["missing_keys"], key_id in said["verdict"]) == ([key_id], True)
        assert key_id in (await client.get(f"/task?id={waiting.id}")).text
        assert await embedded.sql("SELECT attempt_count FROM orbit_tasks WHERE state = 'WAITING'") == [
            {"attempt_count": 0}
        ]
    async with embedded.working(app=APP, **{KEYS: f"{OLD_KEY},{NEW_KEY}"}):
        assert await to_thread(waiting.get, timeout=60) == ["secret"]
        assert key_id not in str(await status())
    assert await embedded.notes() == [("heard", "terces")]


async def test_a_result_waits_for_a_process_with_its_key(embedded, monkeypatch):
    monkeypatch.setenv(KEYS, OLD_KEY)
    async with embedded.working(app=APP, **{KEYS: OLD_KEY}):
        await embedded.sql("UPDATE orbit_subscriptions SET enabled = FALSE")
        await embedded.commit(jobs.shout.statement("secret", key="k"))
        await eventually(lambda: embedded.sql("SELECT 1 FROM orbit_tasks WHERE state = 'SUCCEEDED'"))
    await embedded.sql("UPDATE orbit_subscriptions SET enabled = TRUE")
    async with embedded.working("--page", ANY_PORT, app=APP) as worker, visitor(worker) as client:
        await eventually(lambda: embedded.sql("SELECT 1 FROM receiver_quarantine WHERE detail LIKE 'KeyMissing%%'"))
        page = await eventually(lambda: client.get("/"), lambda answer: "KeyMissing" in answer.text)
        assert KEYS in page.text
        status = await ran.one("status", variables=embedded.variables)
        assert (status.code, KEYS in str(status.said), await embedded.notes()) == (1, True, [])
    async with embedded.working(app=APP, **{KEYS: OLD_KEY}):
        assert await eventually(embedded.notes, within_s=90) == [("k", "!terces")]


async def test_the_tasks_of_a_lost_key_can_be_given_up_as_the_manual_says(embedded, monkeypatch):
    monkeypatch.setenv("ORBIT_RECEIVER_DSN", embedded.dsn.render())
    monkeypatch.setenv(KEYS, OLD_KEY)
    sent = await to_thread(jobs.heard.delay, "secret")

    async def task_command(*words):
        return await orbit("task", *words, "--json", variables=embedded.variables)

    async def missing_keys():
        answer = await ran.one("status", "--json", variables=embedded.variables)
        assert answer.code == 0, answer
        return answer.objects[0].get("missing_keys")

    async with embedded.working(app=APP, **{KEYS: NEW_KEY}):
        await eventually(lambda: embedded.sql("SELECT 1 FROM orbit_tasks"))
        (key_id,) = await missing_keys()
        await task_command("cancel", sent.id)
        await eventually(lambda: embedded.sql("SELECT 1 FROM orbit_tasks WHERE state = 'WAITING'"))
        listed = await task_command("list", "--state", "waiting")
        await task_command("cancel", *(task["task_id"] for task in listed if f"encrypted-{key_id}" in str(task)))
        await eventually(lambda: embedded.sql(UNFINISHED), lambda rows: not rows)
        assert await missing_keys() is None


async def test_a_new_key_works_and_a_wrong_one_stops_a_worker(embedded):
    first, second = await ran("make-key", "make-key", variables={})
    assert first.out != second.out
    async with embedded.working(app=APP, **{KEYS: first.out}):
        pass
    refused = await ran.one("work", APP, variables=embedded.variables | {KEYS: f"{first.out.strip()},wrong-one"})
    assert (refused.code, KEYS in refused.said[-1], "wrong-one" in str(refused)) == (2, True, False)
