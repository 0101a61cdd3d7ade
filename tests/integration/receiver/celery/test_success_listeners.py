"""The success of an `exactly_once` body is only announced if somebody listens."""

import logging
from asyncio import to_thread

import pytest
from celery import Celery, signals
from celery.fixups.django import DjangoWorkerFixup

from orbit.protocol.limits import Limits
from receiver.celery import app_of
from receiver.testing import apply, run_tasks, submitted

QUIET = ["quiet.credit"]
ANNOUNCED = ["quiet.credit", "celery.announce"]


@pytest.fixture
def app(shop, monkeypatch):
    monkeypatch.setenv("ORBIT_RECEIVER_DSN", shop.dsn)
    for signal in (signals.task_success, signals.task_postrun):  # the modules of other tests have connected some
        monkeypatch.setattr(signal, "receivers", [])
    made = Celery("quiet", set_as_current=False, broker_transport="receiver.celery:Transport")
    yield made
    made.conf.broker_transport = None  # so that no later message is taken for this app's


def define(app, **options):
    @app.task(name="quiet.credit", exactly_once=True, shared=False, **options)
    def credit(_padding="", tx=None):
        tx.execute("INSERT INTO notes (task_key, said) VALUES ('', 'credit')")
        return 5

    return app.tasks[credit.name]


def listen(*_, **__):
    pass


async def run(shop, task, *args, **options):
    await to_thread(task.apply_async, args, **options)
    return await run_tasks(task.app, dsn=shop.dsn)


def names(events):
    return [one.handler for one in events]


@pytest.mark.parametrize(("ignored", "expected"), [(True, QUIET), (False, ANNOUNCED)])
async def test_a_result_backend_listens_unless_the_result_is_ignored(app, shop, ignored, expected):
    app.conf.result_backend = "cache+memory://"
    assert names(await run(shop, define(app, ignore_result=ignored))) == expected
    assert len(await shop.notes()) == 1


@pytest.mark.parametrize("hook", ["on_success", "after_return"])
async def test_a_hook_listens(app, shop, hook):
    assert names(await run(shop, define(app, **{hook: listen}))) == ANNOUNCED


@pytest.mark.parametrize("signal", ["task_success", "task_postrun"])
async def test_a_signal_listens_unless_it_is_for_another_task(app, shop, signal):
    task = define(app)
    getattr(signals, signal).connect(listen, sender=app.tasks["celery.map"])
    assert names(await run(shop, task)) == QUIET
    getattr(signals, signal).connect(listen, sender=task)
    assert names(await run(shop, task)) == ANNOUNCED


async def test_celerys_own_receiver_for_django_does_not_listen(app, shop):
    fixup = DjangoWorkerFixup(app)
    fixup.close_database = fixup.close_cache = listen
    signals.task_postrun.connect(fixup.on_task_postrun)
    assert names(await run(shop, define(app))) == QUIET


@pytest.mark.parametrize("option", ["link", "chain"])
async def test_a_next_step_listens(app, shop, option):
    task = define(app)
    assert names(await run(shop, task, **{option: [task.s()]})) == ANNOUNCED + QUIET


async def test_the_stored_result_decides_and_is_all_that_a_body_needs(app, shop):
    (event,) = await run(shop, define(app))
    await shop.sql("DELETE FROM receiver_outbox")
    signals.task_success.connect(listen)
    await apply(app_of(app), event, dsn=shop.dsn, name="restored")
    assert (len(await shop.notes()), await submitted(dsn=shop.dsn)) == (2, [])


async def test_the_largest_message_still_runs(app, shop):
    task = define(app)
    (event,) = await run(shop, task, "", argsrepr="hidden")
    room = Limits().result_bytes - len(event.result)
    assert names(await run(shop, task, "x" * (room + 1), argsrepr="hidden")) == ANNOUNCED


async def test_a_quiet_success_is_only_logged_after_its_commit(app, shop, caplog):
    async def fails_afterwards(tx, event):
        await app_of(app)(tx, event)
        raise ConnectionError

    caplog.set_level(logging.INFO, "celery.app.trace")
    (event,) = await run(shop, define(app))
    with pytest.raises(ConnectionError):
        await apply(fails_afterwards, event, dsn=shop.dsn, name="another")
    (record,) = [one for one in caplog.records if one.name == "celery.app.trace"]
    assert (record.data["id"], record.data["return_value"]) == (event.labels["id"], "5")
