"""Celery's remote control, with `receiver work`."""

import asyncio
import signal
import time
from asyncio import to_thread
from contextlib import asynccontextmanager
from functools import partial

import pytest

from receiver import outbox
from receiver.testing import submitted
from tests.support.processes.waiting import eventually
from tests.support.receiver.celery_apps import remote_control_jobs as jobs
from tests.support.receiver.celery_apps.remote_control_jobs import app, ask
from tests.support.receiver.fixtures.process import ReceiverProcess, message, receiver_variables

APP = f"{jobs.__name__}:app"
PONG = {"w@one": {"ok": "pong"}}


@pytest.fixture
def variables(tmp_path, node, credentials, receiver, shop, monkeypatch):
    monkeypatch.setenv("ORBIT_RECEIVER_DSN", shop.dsn)
    made = receiver_variables(tmp_path, url=node.base_url, credentials=credentials, dsn=receiver.dsns.run)
    return made | {"RECEIVER_HANDLER": APP}


@asynccontextmanager
async def working(variables, *options, name="w@one", answers=True, **settings):
    variables = variables | {"CONTROLLED_SETTINGS": repr(settings)}
    async with ReceiverProcess("work", "-n", name, *options, variables=variables) as process:
        await process.logged(message("working"))
        if answers:
            await eventually(lambda: to_thread(app.control.ping, [name]))
        yield process


async def call(command, **arguments):
    (reply,) = await to_thread(app.control.broadcast, command, arguments, ["w@one"], reply=True, timeout=30)
    return reply["w@one"]


async def celery(command, variables):
    async with ReceiverProcess("-A", APP, *command.split(), variables=variables, module="celery") as process:
        return await process.ended()


def complaints(process):
    return [line["message"] for line in process.log if line["level"] != "info"] + process.noise


@pytest.mark.long
async def test_a_busy_worker_answers_until_the_end_of_its_warm_shutdown(variables, tmp_path):
    await to_thread(app.control.broadcast, "remember", {"word": "before the start"})
    release = tmp_path / "release"
    sent = await to_thread(jobs.hold.delay, str(release))
    async with working(variables, "-Q", "celery") as process:
        (active,) = await eventually(lambda: call("active"))
        assert (active["id"], active["name"], active["args"]) == (sent.id, "controlled.hold", [str(release)])
        stats, queues, registered, reserved, queried = await asyncio.gather(
            *map(call, ("stats", "active_queues", "registered", "reserved")), call("query_task", ids=[sent.id, "other"])
        )
        assert (stats["total"], stats["pool"]["max-concurrency"]) == ({"controlled.hold": 1}, 1)
        assert [queue["name"] for queue in queues] == ["celery"]
        assert "controlled.mail" in registered
        assert reserved == []
        assert queried == {sent.id: ["active", active]}

        await to_thread(app.control.broadcast, "remember", {"word": "for another"}, ["w@two"])
        await to_thread(app.control.broadcast, "remember", {"word": "for all"})
        await to_thread(app.control.shutdown)
        await process.logged(message("draining"))
        process.send(signal.SIGTERM)
        assert await call("remember", word="last") == ["for all", "last"]
        release.touch()
        assert (await process.ended())[0] == 0


async def test_the_table_stays_small_without_delete(variables, shop):
    for _ in range(3):
        for _ in range(4):
            await to_thread(app.control.broadcast, "ping")
        assert len(await shop.sql("SELECT slot FROM receiver_control WHERE expires_at > UTC_TIMESTAMP()")) == 4
        await shop.sql("UPDATE receiver_control SET expires_at = '2020-01-01'")
    assert len(await shop.sql("SELECT slot FROM receiver_control")) == 4


async def test_a_revocation_is_confirmed_without_a_worker(variables, shop):
    (reply,) = await to_thread(app.control.revoke, "id", reply=True, limit=1)
    assert "ok" in reply["outbox"]
    assert not await shop.sql("SELECT slot FROM receiver_control")


def counted(name, **how):
    with app.connection_for_write() as connection:
        return connection.default_channel.queue_declare(name, **how).message_count


@pytest.mark.long
async def test_a_worker_counts_the_tasks_that_wait_but_not_those_that_run(variables, shop, tmp_path):
    release = tmp_path / "release"
    await to_thread(jobs.mail.delay)  # stands for one that comes during the count, and may already run
    await shop.sql("UPDATE receiver_outbox SET created_at = created_at + INTERVAL 1 DAY, due_at = created_at")
    for queue in ("celery", "celery", "mail", "nobody's", "nobody's", "nobody's"):
        await to_thread(jobs.hold.apply_async, [str(release)], queue=queue)
    await to_thread(jobs.mail.delay)
    await to_thread(jobs.mail.apply_async, countdown=3600)
    async with working(variables, "-Q", "celery"):
        await eventually(lambda: call("active"))
        for queue, count in {"celery": 1, "mail": 2, "nobody's": 3}.items():
            await eventually(partial(to_thread, counted, queue, passive=True), count.__eq__)
        release.touch()


@pytest.mark.long
@pytest.mark.parametrize("pool", ["prefork", "threads"])
async def test_a_task_and_a_body_can_ask_their_own_worker(variables, shop, pool):
    async with working(variables, worker_pool=pool) as process:
        await to_thread(jobs.look.delay)
        (row,) = await eventually(lambda: shop.sql("SELECT event->>'$.result' AS result FROM receiver_inbox"))
        assert row["result"] == '["controlled.look", true]'
        await to_thread(jobs.ping_once.delay)
        assert await eventually(shop.notes) == [("", "pong")]
        assert [queue["name"] for queue in await call("active_queues")] == ["celery", "mail"]
    assert complaints(process) == []


@pytest.mark.long
async def test_a_command_does_not_wait_for_djangos_transaction(variables, shop):
    site = {"DJANGO_SETTINGS_MODULE": "tests.support.django_sending.settings", "SITE_DATABASE": shop.dsn}
    async with working(variables), ReceiverProcess(variables=site, module=jobs.__name__, own_group=True) as caller:
        assert await caller.ended() == (0, f"{PONG}\n"), caller.noise


@pytest.mark.long
async def test_celerys_program_finds_the_workers_that_are_neither_frozen_nor_switched_off(variables):
    async with (
        working(variables, name="w@deaf", answers=False, worker_enable_remote_control=False),
        working(variables) as first,
        working(variables, name="w@two"),
    ):
        code, said = await celery("status -t 3", variables)
        assert (code, said.splitlines()[-1]) == (0, "2 nodes online.")
        first.send(signal.SIGSTOP)
        assert (await celery("inspect ping -d w@one", variables))[0] == 69
        assert (await celery("inspect ping -d w@two -t 30", variables))[0] == 0
        assert (await celery("control revoke some-id", variables))[0] == 0
        assert (await celery("control pool_grow", variables))[0] != 0


@pytest.mark.long
async def test_a_bad_command_ends_nothing(variables, shop):
    async with working(variables) as process:
        await shop.sql(
            "INSERT INTO receiver_control VALUES"
            " ('a', '', 'celery.pidbox', 'a', '{', UTC_TIMESTAMP(6), UTC_TIMESTAMP(6) + INTERVAL 1 MINUTE)"
        )
        await process.logged(message("remote command cannot be read"))
        for command in ("unknown", "unserializable", "remember"):
            assert "error" in await call(command)
        assert "ok" in await call("rate_limit", task_name="controlled.mail", rate_limit="1/s")


@pytest.mark.long
async def test_a_command_that_appears_late_is_executed_and_one_that_comes_back_is_not(variables, shop, monkeypatch):
    move = "UPDATE receiver_control SET queue_id = '{}' WHERE INSTR(message, 'late')"
    async with working(variables):
        with monkeypatch.context() as other_queue:
            other_queue.setenv("ORBIT_QUEUE_ID", "f" * 32)
            await to_thread(app.control.broadcast, "remember", {"word": "late"})
        assert await call("remember", word="a") == ["a"]
        for queue_id in ("", "f" * 32, ""):
            await shop.sql(move.format(queue_id))
            await call("ping")
        assert await call("remember", word="b") == ["a", "late", "b"]


@pytest.mark.long
async def test_with_several_queues_a_command_must_name_one(variables, shop, credentials, monkeypatch):
    async with working(variables):
        (row,) = await shop.sql("SELECT * FROM receiver_state WHERE name = 'database_id'")
        row["queue_id"] = "f" * 32
        await shop.sql(f"INSERT INTO receiver_state VALUES ({', '.join(['%s'] * len(row))})", *row.values())
        with pytest.raises(OSError, match="ORBIT_QUEUE_ID"):
            await to_thread(app.control.shutdown)
        monkeypatch.setenv("ORBIT_QUEUE_ID", credentials["queue_id"])
        assert await to_thread(ask().ping) == PONG


@pytest.mark.long
async def test_a_table_that_goes_missing_is_reported_and_stops_no_task(variables, shop):
    async with working(variables) as process:
        await shop.sql("RENAME TABLE receiver_control TO later")
        with pytest.raises(OSError, match="migrate"):
            await to_thread(app.control.ping)
        await process.logged(message("remote control does not answer"))
        await to_thread(jobs.mail.delay)
        await eventually(lambda: shop.sql("SELECT 1 FROM receiver_inbox"))
        await shop.sql("RENAME TABLE later TO receiver_control")
        assert await to_thread(ask().ping) == PONG


@pytest.mark.long
async def test_a_failing_database_is_logged_once_and_the_worker_answers_again(variables, shop):
    async with working(variables) as process:
        await shop.sql("ALTER TABLE receiver_control RENAME COLUMN message TO other")
        await process.logged(message("remote control does not answer"))
        await shop.sql("ALTER TABLE receiver_control RENAME COLUMN other TO message")
        assert await to_thread(ask().ping) == PONG
    assert complaints(process) == ["remote control does not answer"]


@pytest.mark.long
async def test_at_rest_it_costs_at_most_three_statements_a_second(variables, shop):
    async def statements():
        (row,) = await shop.sql(
            "SELECT SUM(COUNT_STAR) AS n FROM performance_schema.events_statements_summary_by_digest"
            " WHERE SCHEMA_NAME = DATABASE() AND INSTR(DIGEST_TEXT, 'receiver_control')"
        )
        return int(row["n"])

    # The table has room for 10,000 kinds of statements, which earlier tests on this server may have used up.
    await shop.sql("TRUNCATE performance_schema.events_statements_summary_by_digest")
    async with working(variables):
        began, before = time.monotonic(), await statements()
        after = await eventually(statements, lambda count: count > before + 12)
        assert after - before - 1 <= 3 * (time.monotonic() - began)


@pytest.mark.long
async def test_a_running_task_with_a_large_message_is_described_by_its_headers(variables, tmp_path):
    await to_thread(jobs.hold.apply_async, [str(tmp_path / "never"), "x" * 600_000], argsrepr="(a file)")
    async with working(variables):
        (active,) = await eventually(lambda: call("active"))
    assert (active["name"], active["args"]) == ("controlled.hold", "(a file)")


@pytest.mark.long
async def test_a_worker_does_not_answer_while_it_is_stalled(variables, shop, tmp_path):
    release = tmp_path / "release"
    await to_thread(jobs.hold.delay, str(release))
    (sent,) = await submitted(dsn=shop.dsn)
    await shop.sql("DELETE FROM receiver_outbox")
    # A thread cannot be killed, so it keeps the only slot beyond this limit.
    options = {"payload_version": sent.task.payload_version, "attempt_timeout_s": 1}
    async with working(variables, worker_pool="threads"):
        await shop.commit(outbox.task(sent.task.handler, sent.task.payload, key="overdue", **options))
        await eventually(lambda: to_thread(app.control.ping, ["w@one"], timeout=3), lambda replies: not replies)
        release.touch()
        assert await to_thread(ask().ping) == PONG
