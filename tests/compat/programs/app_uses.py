"""What programs do with an App. It needs a node, a subscription and the table of shop_app.py, and prints what fails."""

import asyncio
import inspect
import json
import multiprocessing
import os
import signal
import sys
from contextlib import asynccontextmanager, contextmanager

from shop_app import NOTE, Shop, rows, transaction
from sqlalchemy.exc import IntegrityError

import receiver
from orbit import sdk
from receiver import App

DEADLINE_S = 60
DSN = os.environ["ORBIT_RECEIVER_DSN"]
USES = []


@contextmanager
def raises(kind):
    try:
        yield
    except kind:
        return
    raise AssertionError(f"no {kind.__name__}")


def write(statement):
    with transaction() as connection:
        connection.execute(statement)


async def eventually(condition):
    async with asyncio.timeout(DEADLINE_S):
        while not condition():
            await asyncio.sleep(0.02)


async def store(handler, name, **options):
    from receiver.testing import apply, make_event  # other uses must work without this import

    return await apply(handler, make_event(1, handler=name, **options), dsn=DSN, name="uses", timeout_s=DEADLINE_S)


def with_task(name, app=None, **options):
    app = app or App()
    return app, app.task(name, **options)(lambda number: number + 1)


@asynccontextmanager
async def running(app):
    async with sdk.OrbitClient.from_environment(os.environ) as client, asyncio.timeout(DEADLINE_S):
        run = asyncio.create_task(app.run(client))
        await asyncio.sleep(0)  # `until` needs no more than that `run` has begun
        yield client, run
        await app.stop()
        await run


@USES.append
def it_is_a_router_and_a_runner():
    for kind in (App, Shop):
        for base in (receiver.Router, sdk.WorkerRunner, App):
            assert issubclass(kind, base)
            assert isinstance(kind(), base)
    assert not isinstance(receiver.Router(), App | sdk.WorkerRunner)
    assert not isinstance(sdk.WorkerRunner(), App | receiver.Router)

    class Other(sdk.WorkerRunner):
        pass

    assert not isinstance(App(), Other)
    for base in (receiver.Router, sdk.WorkerRunner):
        assert {name for name in dir(base) if not name.startswith("_")} <= set(dir(App()))


@USES.append
def it_lists_its_tasks_and_handlers():
    app, task = with_task("one", version="v2", cron="0 0 29 2 *", payload=1)

    def plain(payload):
        return payload

    assert app.handler("two", payload_version="v3")(plain) is plain
    assert (app.tasks, task.name, task(1), task.schedule["cron"]) == ([task], "one", 2, "0 0 29 2 *")
    assert list(app.handlers) == [
        sdk.Capability(handler="one", handler_version="v2", payload_version="v1"),
        sdk.Capability(handler="two", handler_version="v1", payload_version="v3"),
    ]
    assert task.handler in app.handlers.values()
    with raises(sdk.InvalidConfiguration):
        app.handler("one", version="v2")(plain)
    with raises(sdk.InvalidConfiguration):
        app.task("two", payload_version="v3")(plain)
    with raises(TypeError):
        task.submit(1, key="only with Django")


@USES.append
def it_answers_before_it_runs():
    app = App()
    assert (app.concurrency, App(concurrency=7).concurrency) == (4, 7)
    assert (app.counts, app.healthy, app.health.healthy, app.drained) == (sdk.RunnerCounts(), False, False, False)
    assert app.health.reasons
    assert app.closing_line.startswith("worker_drained=false started=0 confirmed=0 running=0")
    with raises(sdk.InvalidConfiguration):
        App(concurrency=0)
    assert all(inspect.iscoroutinefunction(one) for one in (app.run, app.stop, app.halt, app.serve, app.until))


@USES.append
async def it_runs_until_it_is_stopped():
    app, _ = with_task("runs")
    assert app.counts.started == 0  # neither a look nor `handler` may fix what is defined after it
    app.handler("runs.plain")(lambda payload: payload)
    with_task("runs.later", app)
    async with running(app) as (client, run):
        for name in ("runs", "runs.plain", "runs.later"):
            await client.submit(name, 1, key=name)
        await app.until(lambda counts: counts.confirmed == 3)
        assert (app.healthy, app.health.reasons) == (True, ())
        with raises(sdk.InvalidConfiguration):
            with_task("runs.too_late", app)
        with raises(sdk.InvalidConfiguration):
            app.handler("runs.too_late")(lambda payload: payload)
    assert (run.result(), app.counts.started, app.drained, app.healthy) == (app.counts, 3, True, False)


@USES.append
async def a_stop_before_the_start_counts():
    app, _ = with_task("stopped")
    async with sdk.OrbitClient.from_environment(os.environ) as client, asyncio.timeout(DEADLINE_S):
        with raises(sdk.InvalidConfiguration):
            await App().run(client)
        await app.stop(1)
        assert (await app.run(client)).started == 0


@USES.append
async def a_changed_concurrency_counts():
    app, all_three = App(concurrency=1), asyncio.Barrier(3)

    @app.task("together")
    async def together():
        await all_three.wait()

    assert not app.healthy
    app.concurrency = 3
    async with running(app) as (client, _):
        for number in range(3):
            await client.submit("together", None, key=f"together-{number}")
        await app.until(lambda counts: counts.confirmed == 3)


@USES.append
def main_calls_the_methods_of_a_subclass():
    calls = []

    class Own(App):
        def __init__(self, name):
            super().__init__(concurrency=1)
            self.name = name

        def discover(self):
            if not self.tasks:
                self.task(self.name)(lambda: os.kill(os.getpid(), signal.SIGTERM))

        async def run(self, client):
            await client.submit(self.name, None, key=self.name)
            calls.append(await super().run(client))
            return calls[0]

    app = Own("main")
    assert app.main(drain_s=DEADLINE_S) == 0
    assert (calls, app.counts.confirmed) == ([app.counts], 1)


@USES.append
def main_reports_a_wrong_setting():
    assert with_task("unset")[0].main({}) == 2


@USES.append
async def it_routes_results():
    (app, task), seen = with_task("routed"), []
    task.on_failure(lambda _, event: seen.append(event.state))
    app.on("other", state="SUCCEEDED")(lambda _, event: seen.append(event.handler))
    app.on("many", batch=True)(lambda _, events: seen.append(len(events)))
    app.ignore("old")
    for name in ("routed", "other", "many", "old"):
        assert await store(app, name) == "applied"
    await store(app, "routed", state="FAILED")
    with raises(LookupError):
        await store(app, "unknown")
    with raises(ValueError):
        app.ignore("other")
    app.on("*")(lambda _, event: seen.append(event.handler))
    await store(app, "unknown")
    assert seen == ["other", 1, "FAILED", "unknown"]


@USES.append
async def a_handler_or_a_router_wraps_it():
    (app, task), seen = with_task("wrapped"), []
    task.on_success(lambda _tx, _event, result: seen.append(result))

    async def wrapper(tx, event):
        seen.append("before")
        await app(tx, event)

    outer = receiver.Router()
    outer.on("*")(app)
    for handler in (wrapper, outer):
        assert await store(handler, "wrapped") == "applied"
    assert seen == ["before", 1, 1]


@USES.append
def a_repeated_key_is_one_task_for_run_tasks():
    from receiver.testing import run_tasks, run_tasks_sync  # other uses must work without this import

    app, task = with_task("tested", max_attempts=2)
    for _ in range(2):
        write(task.statement(1, key="tested", priority=1))
    with raises(IntegrityError):
        write(task.statement(2, key="tested", priority=1))
    assert [(one.key, one.result) for one in run_tasks_sync(app, dsn=DSN, name="uses")] == [("tested", "2")]
    write(task.statement(2, key="tested-async"))
    assert [one.result for one in asyncio.run(run_tasks(app, dsn=DSN, name="uses"))] == ["3"]


@USES.append
async def a_receiver_takes_it_while_it_runs():
    app, task = with_task("library")
    task.on_success(lambda tx, event: tx.execute(NOTE, {"key": event.key, "result": event.result}))
    app.ignore("*")
    async with receiver.Receiver(app), running(app):
        write(task.statement(1, key="library"))
        await eventually(lambda: rows("SELECT * FROM results") == [("library", "2")])


def succeeds(use):
    """Each use has a process of its own, so that none profits from what another has imported."""
    target = (lambda: asyncio.run(use())) if inspect.iscoroutinefunction(use) else use
    process = multiprocessing.get_context("fork").Process(target=lambda: (os.dup2(2, 1), target()))
    process.start()
    process.join(2 * DEADLINE_S)
    process.kill()
    return process.exitcode == 0


json.dump({use.__name__: succeeds(use) for use in USES}, sys.stdout)
