"""Celery's tasks in the outbox, and with `run_tasks`. test_compared.py has what they mean to Celery."""

from asyncio import to_thread
from unittest.mock import Mock

import pytest
from celery import chain
from kombu.exceptions import OperationalError
from sqlalchemy.ext.asyncio import create_async_engine

from orbit.sandbox.mysql.ports import free_port
from orbit.sdk import InvalidRequest
from receiver import Router
from receiver.celery import joining
from receiver.testing import apply, make_event, run_tasks, submitted
from tests.support.database.admin import disconnect
from tests.support.receiver.celery_apps import jobs
from tests.support.receiver.fixtures.manual_examples import engine_of

pytestmark = pytest.mark.lowest


@pytest.fixture(autouse=True)
def sender(monkeypatch, shop):
    monkeypatch.setenv("ORBIT_RECEIVER_DSN", shop.dsn)
    jobs.heard.clear()


async def run(shop, **options):
    return [(one.handler, one.state, one.error_code) for one in await run_tasks(jobs.app, dsn=shop.dsn, **options)]


async def said(shop):
    return [one for _, one in await shop.notes()]


async def test_a_task_commits_with_the_session_that_it_joins(shop):
    def send():
        with engine_of(shop.run_dsn).connect() as connection, joining(connection):
            jobs.add.delay(1, 1)
            connection.rollback()
            jobs.add.delay(2, 2)
            connection.commit()

    await to_thread(send)
    assert (await run(shop), await said(shop)) == ([("jobs.add", "SUCCEEDED", None)], ["added 4"])
    with pytest.raises(TypeError, match="run_sync"), joining(create_async_engine("mysql+aiomysql://").connect()):
        pass


async def test_a_sender_replaces_a_lost_connection_and_says_when_it_has_none(shop, receiver, monkeypatch):
    await to_thread(jobs.add.delay, 1, 1)
    await disconnect(receiver.dsns.admin, shop.run_dsn.user)
    await to_thread(jobs.add.delay, 2, 2)
    assert len(await submitted(dsn=shop.dsn)) == 2
    monkeypatch.setenv("ORBIT_RECEIVER_DSN", shop.run_dsn.with_host("127.0.0.1", free_port()).render())
    with pytest.raises(OperationalError, match="not confirmed"):
        await to_thread(jobs.add.delay, 3, 3)


async def test_a_retry_is_no_failure_but_the_last_exception_is(shop):
    await to_thread(jobs.moody.delay)
    assert await run(shop, raise_errors=False) == [
        ("jobs.moody", "CANCELLED", "CELERY_RETRY"),
        ("jobs.moody", "FAILED", "TASK_RAISED"),
        ("jobs.slow", "SUCCEEDED", None),
    ]
    assert await said(shop) == ["FAILED TASK_RAISED"]


@pytest.mark.filterwarnings("ignore:Exception raised outside body")
async def test_finished_work_is_not_called_failed_if_the_result_backend_is_away(shop, monkeypatch):
    monkeypatch.setattr(type(jobs.app.backend), "mark_as_done", Mock(side_effect=ConnectionError))
    await to_thread(jobs.slow.delay)
    assert (await run(shop, raise_errors=False))[0] == ("jobs.slow", "NEEDS_REVIEW", "HANDLER_RAISED")


@pytest.mark.filterwarnings("ignore:Exception raised outside body")
async def test_a_task_that_has_sent_its_retry_needs_no_review_if_the_result_backend_is_away(shop, monkeypatch):
    monkeypatch.setattr(type(jobs.app.backend), "mark_as_retry", away := Mock(side_effect=ConnectionError))
    await to_thread(jobs.moody.delay)
    ends = await run(shop, raise_errors=False)
    assert ends[:2] == [("jobs.moody", "CANCELLED", "CELERY_RETRY"), ("jobs.moody", "FAILED", "TASK_RAISED")]
    assert away.call_count == 1


async def test_a_chain_goes_on_after_the_commit_of_its_body(shop):
    result = await to_thread(chain(jobs.credit.s(5), jobs.add.s(1)))
    assert [name for name, *_ in await run(shop)] == ["jobs.credit", "jobs.add", "jobs.add"]
    assert await said(shop) == ["added 5", "added 6", "credit 5"]
    assert (result.result, result.parent.result, jobs.heard) == (6, 5, [5])


async def test_after_an_exception_of_a_body_nothing_is_left_and_nobody_is_told(shop):
    result = await to_thread(chain(jobs.credit.s(0), jobs.add.s(1)))
    assert await run(shop, raise_errors=False) == [("jobs.credit", "CANCELLED", "CELERY_RETRY")]
    assert (await said(shop), [one.handler for one in await submitted(dsn=shop.dsn)]) == ([], ["jobs.credit"] * 2)
    assert (result.parent.state, result.state, jobs.heard) == ("RETRY", "PENDING", [])


async def test_nobody_is_told_if_the_transaction_fails_after_the_body(shop):
    result = await to_thread(chain(jobs.credit.s(jobs.UNSTORABLE), jobs.add.s(1)))
    with pytest.raises(RuntimeError, match="once"):
        await run(shop)
    assert (await said(shop), len(await submitted(dsn=shop.dsn))) == ([], 1)
    assert (result.parent.state, jobs.heard) == ("FAILURE", [])


async def test_ignore_commits_a_body_without_a_state(shop):
    result = await to_thread(jobs.credit.delay, -1)
    await run(shop)
    assert (await said(shop), result.state) == (["added -1", "credit -1"], "PENDING")


async def test_a_call_for_another_queue_keeps_its_body_and_its_result_function(shop):
    await to_thread(jobs.credit.apply_async, (7,), queue="unheard of")
    await to_thread(jobs.add.apply_async, (1, 1), queue="slow")
    await to_thread(jobs.slow.apply_async, queue="slow")
    sent = await submitted(dsn=shop.dsn)
    assert [one.task.labels.get("task", "") for one in sent] == ["jobs.credit", "jobs.add", ""]
    await run(shop)
    assert await said(shop) == ["added 2", "added 7", "credit 7"]


async def test_any_name_works_and_an_id_can_be_used_again(shop):
    for _ in range(2):
        await to_thread(jobs.odd.apply_async, task_id="x" * 200, ignore_result=True)
    assert [state for _, state, _ in await run(shop)] == ["SUCCEEDED"] * 2


async def test_delay_on_the_loop_of_a_result_function_is_refused(shop):
    async def blocks(tx, event):
        jobs.slow.delay()

    router = Router()
    router.on("a")(blocks)
    with pytest.raises(TypeError, match="to_thread"):
        await apply(router, make_event(handler="a"), dsn=shop.dsn)


@pytest.mark.parametrize(
    ("broker_url", "priorities"), [(None, [0, 2, 9]), ("amqp://", [0, 2, 9]), ("redis://cache/0", [9, 7, 0])]
)
async def test_priorities_have_the_order_of_the_earlier_broker(shop, monkeypatch, broker_url, priorities):
    monkeypatch.setitem(jobs.app.conf, "broker_url", broker_url)
    for priority in (None, 2, 255):
        await to_thread(jobs.slow.apply_async, priority=priority)
    assert [one.task.priority for one in await submitted(dsn=shop.dsn)] == priorities


async def test_what_is_not_offered_fails_at_once_and_writes_nothing(shop):
    control = jobs.app.control
    for error, call in (
        (InvalidRequest, lambda: jobs.add.delay("x" * 2**24, "")),
        (NotImplementedError, control.pool_grow),
        (NotImplementedError, control.inspect().scheduled),
        (NotImplementedError, control.purge),
        (OSError, lambda: jobs.app.connection_for_write().channel().client.llen("celery")),
        (NotImplementedError, lambda: jobs.slow.apply_async(exchange="nowhere", routing_key="x")),
    ):
        with pytest.raises(error):
            await to_thread(call)
    with pytest.warns(RuntimeWarning, match="events"):
        jobs.slow.send_event("progress")
    assert await submitted(dsn=shop.dsn) == []
