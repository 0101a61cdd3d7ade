"""`receiver.testing.run_tasks`. test_work.py compares its failures with Orbit's."""

import asyncio
import gc

import pytest
from sqlalchemy.exc import IntegrityError
from sqlalchemy.orm import DeclarativeBase, Mapped, Session, mapped_column

from orbit.sdk import WorkerFailure
from receiver import App, outbox
from receiver.testing import TaskFailed, apply, make_event, run_tasks, run_tasks_sync, submitted
from tests.support.receiver.apps import jobs
from tests.support.receiver.fixtures.manual_examples import engine_of


async def test_one_call_runs_a_chain_once(shop):
    await shop.commit(jobs.charge.statement(jobs.Charge(1999), key="a"), jobs.unheard.statement(1, key="b"))
    events = await asyncio.to_thread(run_tasks_sync, jobs.app, dsn=shop.dsn)
    assert [(one.key, one.state) for one in events] == [(key, "SUCCEEDED") for key in ("a", "b", "mail-a")]
    assert await run_tasks(jobs.app, dsn=shop.dsn) == []
    assert await shop.notes() == [("a", "Decimal('19.99')"), ("mail-a", "sent")]
    assert len(await shop.sql("SELECT 1 FROM receiver_task_views")) == 3


async def test_a_result_function_gets_the_time_that_the_test_names(shop):
    app = App()
    task = app.task("paused")(lambda payload: None)

    @task.on_success
    async def paused(tx, event):
        await asyncio.Event().wait()

    await shop.commit(task.statement(1))
    with pytest.raises(TimeoutError, match="timeout_s=1;"):
        await asyncio.to_thread(run_tasks_sync, app, dsn=shop.dsn, timeout_s=1)


async def test_an_explicit_none_is_not_the_default(shop):
    app = App()

    @app.task("purge")
    def purge(keep_days: int | None = 30):
        return [keep_days]

    await shop.commit(purge.statement(), purge.statement(None))
    assert [event.result for event in await run_tasks(app, dsn=shop.dsn)] == ["[30]", "[null]"]


async def test_a_call_replaces_the_options_of_the_definition(shop):
    task = App().task("a", idempotent=True, max_attempts=5, priority=2)(lambda payload: None)
    await shop.commit(task.statement(1, key="a", max_attempts=2))
    ((_, _, _, request),) = await submitted(dsn=shop.dsn)
    assert (request.recovery_safety, request.retry.max_attempts, request.priority) == ("IDEMPOTENT", 2, 2)


@pytest.mark.parametrize(
    ("make", "error"),
    [
        (lambda: jobs.moody.statement(["raise", "ok"], key="a", idempotent=True, max_attempts=2), ZeroDivisionError),
        (lambda: jobs.moody.statement(["fail"], key="a"), WorkerFailure),
        (lambda: jobs.call.statement(1, key="a"), ConnectionRefusedError),
        (lambda: jobs.moody.statement(["junk"], key="a"), TaskFailed),
        (lambda: outbox.task("jobs.charge", {"cent": 1}, key="a"), TaskFailed),
        (lambda: outbox.task("jobs.typo", 1, key="a"), TaskFailed),
    ],
)
async def test_what_goes_wrong_in_a_task_reaches_the_test(shop, make, error):
    await shop.commit(make())
    with pytest.raises(error):
        await run_tasks(jobs.app, dsn=shop.dsn)
    assert await shop.notes() == []


async def test_an_exception_of_retry_on_uses_the_further_attempts(shop):
    await shop.commit(jobs.call.statement(4, key="a"), jobs.call.statement(5, key="b"))
    events = await run_tasks(jobs.app, dsn=shop.dsn, raise_errors=False)
    assert [(one.state, one.error_code) for one in events] == [("SUCCEEDED", None), ("FAILED", "TASK_RAISED")]


async def test_a_task_that_submits_itself_with_a_delay_runs_once_in_each_call(shop):
    app = App()
    poll = app.task("poll", delay_s=3600)(lambda number: number + 1)
    poll.on_success(lambda tx, event, number: tx.execute(poll.statement(number, key=f"poll-{number}")))
    await shop.commit(poll.statement(0, key="poll-0"))
    assert [[one.key for one in await run_tasks(app, dsn=shop.dsn)] for _ in range(2)] == [["poll-0"], ["poll-1"]]


async def test_a_success_without_a_result_only_fits_a_function_that_allows_none(shop):
    assert await apply(jobs.app, make_event(handler="jobs.mail", key="a"), dsn=shop.dsn) == "applied"
    with pytest.raises(ValueError, match="null"):
        await apply(jobs.app, make_event(handler="jobs.charge", key="b"), dsn=shop.dsn)
    assert await shop.notes() == [("a", None)]


async def test_a_result_that_does_not_fit_names_its_field(shop):
    app = App()

    @app.task("charge")
    def charge() -> jobs.Charge: ...

    charge.on_success(lambda tx, event, result: None)
    with pytest.raises(ValueError, match=r"at \$\.cents"):
        await apply(app, make_event(handler="charge", result={"cnets": 1}), dsn=shop.dsn)


async def test_a_statement_that_a_failed_flush_has_kept_from_running_is_no_forgotten_one(shop, receiver, caplog):
    class Base(DeclarativeBase):
        pass

    class Note(Base):
        __tablename__ = "notes"
        number: Mapped[int] = mapped_column(primary_key=True)

    def order():
        with Session(engine_of(receiver.dsns.run)) as session, session.begin():
            session.add(Note(number=1))
            session.execute(jobs.mail.statement(key="a"))

    await asyncio.to_thread(order)
    with pytest.raises(IntegrityError):
        await asyncio.to_thread(order)
    gc.collect()
    assert "task not submitted" not in caplog.text
