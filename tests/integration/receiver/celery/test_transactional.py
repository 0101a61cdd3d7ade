"""With `transactional=False`, a task commits at once, whatever transaction its sender has."""

import sys
from asyncio import to_thread
from subprocess import run

import pytest
from celery import Celery, Task

from orbit.sdk import InvalidConfiguration
from receiver import Router
from receiver.celery import joining
from receiver.celery.sending.transactional import refuse_unreleased_locks
from receiver.testing import apply, make_event, run_tasks, submitted
from tests.support.checkout import ROOT
from tests.support.processes.waiting import DEADLINE_S
from tests.support.receiver.celery_apps import jobs
from tests.support.receiver.fixtures.manual_examples import engine_of


@pytest.fixture
def choose(monkeypatch, shop):
    """Return a function that sets the option for all tasks, and for `jobs.add`."""
    monkeypatch.setenv("ORBIT_RECEIVER_DSN", shop.dsn)

    def choose(for_all, for_add=None):
        monkeypatch.setitem(jobs.app.conf, "broker_transport_options", {"transactional": for_all})
        monkeypatch.setattr(type(jobs.app.tasks["jobs.add"]), "transactional", for_add, raising=False)

    return choose


async def sent(shop):
    return sorted(one.task.handler for one in await submitted(dsn=shop.dsn))


@pytest.mark.parametrize(
    ("for_all", "for_add", "kept"),
    [(True, False, ["jobs.add"]), (False, None, ["jobs.add", "jobs.slow"]), (False, True, ["jobs.slow"])],
)
async def test_it_outlasts_a_rollback_and_the_option_of_the_task_wins(shop, choose, for_all, for_add, kept):
    def send():
        with engine_of(shop.run_dsn).connect() as connection, joining(connection):
            jobs.add.delay(1, 1)
            jobs.slow.delay()
            connection.rollback()

    choose(for_all, for_add)
    await to_thread(send)
    assert await sent(shop) == kept


async def test_each_call_of_a_result_function_sends_it_again(shop, choose):
    def fails(tx, event):
        jobs.add.delay(1, 1)
        jobs.slow.delay()
        raise KeyError

    choose(True, False)
    router, event = Router(), make_event(handler="a")
    router.on("a")(fails)
    for _ in range(2):
        with pytest.raises(KeyError):
            await apply(router, event, dsn=shop.dsn)
    assert await sent(shop) == ["jobs.add", "jobs.add"]


async def test_it_outlasts_the_rollback_of_a_task_with_exactly_once(shop, choose):
    choose(True, False)
    await to_thread(jobs.credit.delay, jobs.UNSTORABLE)
    events = await run_tasks(jobs.app, dsn=shop.dsn, raise_errors=False)
    assert [(event.handler, event.state) for event in events] == [("jobs.credit", "FAILED"), ("jobs.add", "SUCCEEDED")]
    assert await shop.notes() == [("", f"added {jobs.UNSTORABLE}")]


async def test_of_two_apps_that_have_the_task_the_option_of_the_sender_counts(shop, choose):
    def nothing():
        pass

    def send(app):
        with engine_of(shop.run_dsn).connect() as connection, joining(connection):
            app.tasks["both.have"].delay()
            connection.rollback()

    apps = [Celery(set_as_current=False, broker_transport="receiver.celery:Transport") for _ in range(2)]
    try:
        for app, transactional in zip(apps, (True, False), strict=True):
            app.conf.broker_transport_options = {"transactional": transactional}
            app.task(name="both.have", shared=False)(nothing)
        await to_thread(send, apps[0])
        assert await sent(shop) == []
        await to_thread(send, apps[1])
        assert await sent(shop) == ["both.have"]
    finally:
        for app in apps:
            app.close()


async def test_a_text_for_the_option_is_refused(shop, choose):
    choose("False")
    with pytest.raises(InvalidConfiguration, match="broker_transport_options: transactional"):
        await to_thread(jobs.slow.delay)
    assert await sent(shop) == []


@pytest.mark.long
async def test_with_django_it_outlasts_the_rollback_of_atomic(shop):
    command = [sys.executable, "-m", "tests.support.django_sending.rolled_back"]
    await to_thread(run, command, cwd=ROOT, env={"SITE_DATABASE": shop.dsn}, check=True, timeout=DEADLINE_S)
    assert await sent(shop) == ["at_once", "at_once"]


def test_a_refusal_names_the_tasks_of_celery_once_and_celery_singleton_without_the_option():
    def nothing():
        pass

    once = type("QueueOnce", (Task,), {"__module__": "celery_once.tasks"})
    singleton = type("Singleton", (Task,), {"__module__": "celery_singleton.singleton"})
    with Celery(set_as_current=False) as app:
        for name, options in {
            "once": {"base": once},
            "derived": {"base": type("Own", (singleton,), {})},
            "has the option": {"base": once, "transactional": False},
            "accepts the risk": {"base": once, "transactional": True},
            "namesake": {"base": type("Singleton", (Task,), {"__module__": "shop"})},
        }.items():
            app.task(name=name, shared=False, **options)(nothing)
        with pytest.raises(InvalidConfiguration, match="transactional=False") as refusal:
            refuse_unreleased_locks(app)
        assert [name for name in sorted(app.tasks) if name in str(refusal.value)] == ["derived", "once"]
        app.conf.broker_transport_options = {"transactional": False}
        refuse_unreleased_locks(app)
