"""`exactly_once`: a task's body runs in the transaction that stores its result."""

import asyncio
from dataclasses import dataclass

import pytest

from orbit.sdk import InvalidConfiguration, InvalidRequest, TaskContext
from receiver import App, outbox
from receiver.core.handler.guard import NotAllowed
from receiver.core.handler.router import NoRoute
from receiver.core.inbox.outcome import HandlerFailed
from receiver.exactly_once import resubmission
from receiver.testing import apply, make_event, run_tasks, submitted
from tests.support.processes.waiting import DEADLINE_S
from tests.support.receiver.fixtures.manual_examples import engine_of

NOTE = "INSERT INTO notes (task_key, said) VALUES ('', :said)"


@dataclass
class Credit:
    cents: int


def with_credit(**options):
    app = App()
    mail = app.task("mail")(lambda payload: None)

    @app.task("credit", exactly_once=True, **options)
    def credit(tx, order: Credit) -> int:
        tx.execute(NOTE, {"said": order.cents})
        tx.execute(mail.statement(order.cents))
        return 1 // order.cents

    return app, credit


async def said(shop):
    return [one for _, one in await shop.notes()]


async def state_of(shop, task, key):
    def read():
        with engine_of(shop.run_dsn).connect() as connection:
            found = task.result(key, connection)
        return found.state, found.result

    return await asyncio.to_thread(read)


async def handed_back(shop):
    """Return the event of a credit, and leave the database as a restore from before it would."""
    app, credit = with_credit()
    await shop.commit(credit.statement(Credit(1), key="a"))
    event, _ = await run_tasks(app, dsn=shop.dsn)
    for table in ("receiver_inbox", "receiver_task_views", "notes"):
        await shop.sql(f"DELETE FROM {table}")
    return event


async def test_a_body_that_reads_waits_for_no_turn(shop):
    event, app = await handed_back(shop), App()
    is_reading, may_return = asyncio.Event(), asyncio.Event()

    @app.task("credit", exactly_once=True)
    async def credit(tx, order: Credit):
        await tx.fetch("SELECT said FROM notes")

    @app.on("report")
    async def report(tx, _):
        await tx.fetch("SELECT said FROM notes")
        is_reading.set()
        await may_return.wait()

    reporting = asyncio.create_task(apply(app, make_event(handler="report"), dsn=shop.dsn, timeout_s=DEADLINE_S))
    await asyncio.wait_for(is_reading.wait(), DEADLINE_S)
    assert await apply(app, event, dsn=shop.dsn) == "applied"
    may_return.set()
    assert await reporting == "applied"


async def test_the_body_and_its_tasks_commit_once_and_come_back_with_a_replay(shop):
    event = await handed_back(shop)
    app, credit = with_credit()
    assert await state_of(shop, credit, "a") == ("PENDING", None)
    assert [await apply(app, event, dsn=shop.dsn) for _ in range(2)] == ["applied", "duplicate"]
    assert await said(shop) == ["1"]
    first, second = await submitted(dsn=shop.dsn)
    assert (first.task.recovery_safety, first.task.retry.max_attempts, second.handler) == ("IDEMPOTENT", 100, "mail")
    assert await state_of(shop, credit, "a") == ("SUCCEEDED", None)


async def test_an_exception_rolls_all_back_and_nothing_tells_of_a_success(shop):
    app, credit = with_credit()
    await shop.commit(credit.statement(Credit(0), key="a"))
    with pytest.raises(ZeroDivisionError):
        await run_tasks(app, dsn=shop.dsn)
    assert (await said(shop), len(await submitted(dsn=shop.dsn))) == ([], 1)
    assert await state_of(shop, credit, "a") == ("PENDING", None)


async def test_a_process_without_the_option_leaves_the_result_waiting_unless_it_ignores_the_name(shop):
    event, older, ignoring = await handed_back(shop), App(), App()
    older.task("credit")(lambda payload: None)
    older.ignore("*")
    for app in (older, with_credit(payload_version="v2")[0]):
        with pytest.raises((NoRoute, HandlerFailed)):
            await apply(app, event, dsn=shop.dsn)
    ignoring.ignore("credit")
    assert (await apply(ignoring, event, dsn=shop.dsn), await said(shop)) == ("applied", [])


async def test_the_body_does_not_run_for_what_a_worker_without_the_option_has_returned(shop):
    genuine, older = await handed_back(shop), App()
    echo = older.task("credit")(lambda payload: payload)
    await shop.commit(echo.statement(genuine.result_as(dict), key="b"))
    (event,) = await run_tasks(older, dsn=shop.dsn)
    assert await apply(with_credit()[0], event, dsn=shop.dsn, name="newer") == "applied"
    assert await said(shop) == []


async def test_tx_can_stand_anywhere_and_the_body_can_be_async(shop):
    app = App()

    async def last(text: str, *, tx):
        await tx.execute(NOTE, {"said": text})

    bodies = [
        lambda tx: tx.execute(NOTE, {"said": "only"}),
        lambda text="default", tx=None: tx.execute(NOTE, {"said": text}),
        last,
    ]
    tasks = [app.task(f"t{number}", exactly_once=True)(body) for number, body in enumerate(bodies)]
    await shop.commit(tasks[0].statement(), tasks[1].statement(), tasks[2].statement("async"))
    await run_tasks(app, dsn=shop.dsn)
    assert await said(shop) == ["async", "default", "only"]


async def test_a_payload_that_does_not_fit_fails_its_task_and_not_the_receiver(shop):
    await shop.commit(outbox.task("credit", {"cent": 1}, key="a"))
    (event,) = await run_tasks(with_credit()[0], dsn=shop.dsn, raise_errors=False)
    assert (event.state, event.error_code) == ("FAILED", "INVALID_PAYLOAD")


def test_what_cannot_hold_is_refused():
    def with_context(payload, context: TaskContext): ...

    task = App().task("a", exactly_once=True)(lambda payload: None)
    for error, wrong in (
        (InvalidRequest, lambda: task.statement("x" * 300_000)),
        (TypeError, lambda: task.statement(1, concurrency_key="k")),
        (TypeError, lambda: task.statement(1, exactly_once=False)),
        (TypeError, lambda: task.on_success(lambda tx, event: None)),
        (InvalidConfiguration, lambda: App().task("a", exactly_once=True)(with_context)),
        (InvalidConfiguration, lambda: App().task("a", exactly_once="no")(lambda: None)),
        (InvalidConfiguration, lambda: App(defaults={"exactly_once": True})),
    ):
        with pytest.raises(error, match="exactly_once"):
            wrong()


async def test_a_waiting_result_becomes_one_ordinary_task_after_the_option_is_removed(shop):
    event = await handed_back(shop)
    with pytest.raises(NotAllowed):
        await apply(resubmission.make_handler(with_credit()[0]), event, dsn=shop.dsn)
    app, got = App(), []

    @app.task("credit")
    def credit(order: Credit):
        got.append(order)

    outcomes = [await apply(resubmission.make_handler(app), event, dsn=shop.dsn) for _ in range(2)]
    assert outcomes == ["applied", "duplicate"]
    assert await apply(with_credit()[0], event, dsn=shop.dsn) == "duplicate", "a process with the body comes too late"
    await run_tasks(app, dsn=shop.dsn)
    assert (len(got), await said(shop)) == (1, [])


async def test_an_explicit_none_is_not_the_default(shop):
    app = App()

    @app.task("purge", exactly_once=True)
    def purge(tx, keep_days: int | None = 30):
        tx.execute(NOTE, {"said": str(keep_days)})

    await shop.commit(purge.statement(), purge.statement(None))
    await run_tasks(app, dsn=shop.dsn)
    assert await said(shop) == ["30", "None"]


@dataclass
class Doubling:
    cents: int

    def __post_init__(self):
        self.cents *= 2


@pytest.mark.parametrize(("given", "arrives"), [((), 30), ((None,), None), (({"cents": 1},), Doubling(1))])
async def test_a_resubmitted_task_gets_what_its_body_would_have_got(shop, given, arrives):
    got = []

    def purge(order: Doubling | int | None = 30):
        got.append(order)

    before, after = App(), App()
    after.task("purge")(purge)
    await shop.commit(before.task("purge", exactly_once=True)(purge).statement(*given, labels={"tenant": "a"}))
    (event,) = await run_tasks(before, dsn=shop.dsn)
    await apply(resubmission.make_handler(after), event, dsn=shop.dsn, name="another")
    (resubmitted,) = await run_tasks(after, dsn=shop.dsn)
    assert (got, resubmitted.labels) == ([arrives, arrives], {**event.labels, "resubmitted_key": event.key})
