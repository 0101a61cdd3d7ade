"""What Celery's users expect of any result backend, and what result functions get beside ours. With `run_tasks`."""

import json
from asyncio import to_thread
from dataclasses import replace
from datetime import UTC, datetime, timedelta
from decimal import Decimal

import pytest
from celery import chord, group, signals
from celery.backends.cache import CacheBackend
from celery.exceptions import TimeoutError as NotReady
from celery.worker.request import Request
from sqlalchemy import text

from orbit.protocol.json.values import new_id
from receiver.celery import on_failure, on_success
from receiver.celery.messages.conversion import MAX_MESSAGE_BYTES
from receiver.core.handler.router import NoRoute
from receiver.flows.outcome import TaskOutcome, build_result
from receiver.testing import apply, make_event
from tests.support.receiver.fixtures.celery_site import make_site, site  # noqa: F401 - fixtures
from toxiproxy import MySQLProxy, RefuseConnect

pytestmark = pytest.mark.lowest

# ruff: noqa: F811 - fixtures

KIB = 1024


def fail(word):
    raise KeyError(word)


async def test_a_result_has_its_children_its_time_and_its_traceback(site):
    failing = site.task(fail)
    parent = site.task(lambda: failing.delay("child").id)
    began = datetime.now(UTC)
    result = await site.ended(parent.s() | site.echo.s())

    def check():
        child, step = result.parent.children
        assert (child.id, step.id) == (result.get(timeout=0), result.id)
        assert began <= result.date_done.replace(tzinfo=UTC) <= datetime.now(UTC)  # Celery 5.3 gives no time zone
        assert "in fail" in child.traceback
        with pytest.raises(KeyError, match="child"):
            child.get(timeout=0)

    await to_thread(check)


async def test_a_group_is_saved_joined_and_deleted(site):
    def send():
        result = group(site.echo.s(number) for number in range(3)).apply_async()
        result.save()
        for wait in (result.join_native, result.join, result[0].get):
            with pytest.raises(NotReady):
                wait(timeout=0.01, interval=0.01)
        return result

    def check(sent):
        result, seen = site.app.GroupResult.restore(sent.id), []
        assert (result.join_native(timeout=0, on_message=seen.append), len(seen)) == ([0, 1, 2], 3)
        result.forget()
        result.delete()
        assert (site.app.GroupResult.restore(sent.id), site.read(sent[0].id)) == (None, ("PENDING", None))

    sent = await to_thread(send)
    await site.run()
    await to_thread(check, sent)


async def test_an_extended_result_names_its_call(make_site):
    site = make_site(result_extended=True)
    result = await site.ended(site.echo.s(value="é"))
    found = await to_thread(lambda: (result.name, result.args, result.kwargs, result.retries, result.queue))
    assert found == (site.echo.name, [], {"value": "é"}, 0, "celery")


@pytest.mark.parametrize(("expires", "hours"), [(7200, 2), (timedelta(days=3), 72), (None, None), (0, None)])
async def test_a_result_is_visible_until_it_expires(make_site, shop, expires, hours):
    site = make_site(result_expires=expires)
    result = await site.ended(site.echo.s(1))
    earlier = "UPDATE receiver_results SET expires_at = expires_at - INTERVAL {} HOUR"
    await shop.sql(earlier.format((hours or 40 * 365 * 24) - 1))
    assert await site.state(result.id) == "SUCCESS"
    await shop.sql(earlier.format(1))
    assert await site.state(result.id) == ("PENDING" if hours else "SUCCESS")


async def test_a_chord_gets_the_values_that_were_forgotten(site):
    forgetting = site.task(lambda: site.app.AsyncResult("first").forget())
    header = [site.echo.s(1).set(task_id="first", priority=9), forgetting.s()]
    assert await site.value(chord(header, site.echo.s())) == [1, None]
    assert await site.state("first") == "PENDING"


@pytest.mark.parametrize("exactly_once", [False, True])
@pytest.mark.parametrize("length", [1, 600 * KIB])
async def test_progress_is_visible_at_once(site, exactly_once, length):
    def work(task):
        task.update_state(state="进行中", meta={"text": "x" * length})
        return site.read(task.request.id) == ("进行中", {"text": "x" * length})

    assert await site.value(site.task(work, bind=True, exactly_once=exactly_once).s()) is True


@pytest.mark.long
@pytest.mark.parametrize(
    ("settings", "value"),
    [
        ({}, {"é": Decimal("1.50"), "at": datetime(2030, 1, 1, tzinfo=UTC), "text": "\0\ud800😀%s\\'", "big": 2**70}),
        ({"result_serializer": "pickle", "task_serializer": "pickle", "accept_content": ["pickle"]}, {1: (2, {3})}),
        ({"result_serializer": "yaml", "result_accept_content": ["yaml"]}, {"é": [1]}),
        ({"result_compression": "gzip"}, ["é" * 100]),
    ],
)
async def test_values_and_exceptions_pass_through_the_serializer(make_site, settings, value):
    site = make_site(**settings)
    assert await site.value(chord([site.echo.s(value)], site.echo.s())) == [value]
    with pytest.raises(KeyError, match="é"):
        await site.value(site.task(fail).s("é"))


async def test_any_text_can_be_an_id(site):
    ids = ["a", "A", "a ", "发票 1", "%(id)s '\\", "x" * 128, "x" * 129, "x" * 1000]
    header = [site.echo.s(one).set(task_id=one) for one in ids]
    assert await site.value(chord(group(header, task_id="组" * 200), site.echo.s())) == ids
    assert [await to_thread(site.read, one) for one in ids] == [("SUCCESS", one) for one in ids]


@pytest.mark.long
async def test_a_value_may_have_the_size_of_a_message(site):
    most, make = MAX_MESSAGE_BYTES - len('""'), site.task(lambda length: "x" * length)
    assert len(await site.value(make.s(most))) == most
    result = await site.ended(make.s(most + 1))
    assert (await site.state(result.id), site.events[0].state) == ("FAILURE", "FAILED")


@pytest.mark.parametrize("length", [None, 100 * KIB, 254 * KIB])
async def test_a_result_function_gets_the_value(site, length):
    value, got = length and "x" * length, []
    make, measure = site.task(lambda: value), site.task(lambda given, _padding: given == value)
    on_success(make)(lambda _tx, event, result: got.append((event.result and json.loads(event.result), result)))
    result = await site.ended(make.s() | measure.s("y" * 3000))
    assert {event.state for event in site.events} == {"SUCCEEDED"}
    assert (got == [(value, value)], await to_thread(result.get, timeout=0)) == (True, True)


@pytest.mark.parametrize("queue", [None, "other"])
async def test_a_result_function_gets_the_details_of_a_failure(make_site, queue):
    site, got = make_site(task_queues={"celery": {}, "other": {"routing_key": "other"}}), []
    failing = site.task(fail)
    on_failure(failing)(lambda _tx, event: got.append(json.loads(event.result)))
    result = await site.ended(failing.s("x" * 300 * KIB).set(queue=queue))
    assert [sorted(details) for details in got] == [["exception", "line", "message", "traceback"]]
    assert await to_thread(lambda: result.result.args == ("x" * 300 * KIB,))


async def test_nothing_of_an_end_happens_while_its_result_function_fails(site, shop):
    first = site.task(lambda: 1)
    on_success(first)(lambda _tx, _event: fail("function"))
    result = await to_thread((first.s() | site.echo.s()).apply_async)
    with pytest.raises(KeyError):
        await site.run()
    assert (await site.run(), await site.state(result.parent.id)) == ([], "PENDING")


async def test_a_task_that_is_sent_by_a_task_s_own_code_does_not_wait_for_its_end(site):
    def work():
        site.echo.delay("own")
        raise SystemExit  # so the task has no end

    await site.ended(site.task(work).s() | site.echo.si("step"))
    assert (site.events[0].state, site.calls) == ("NEEDS_REVIEW", ["own"])


@pytest.mark.parametrize("exactly_once", [False, True])
async def test_a_task_can_have_a_backend_of_its_own(site, exactly_once):
    other = site.task(lambda: 1, backend=CacheBackend(site.app, backend="memory"), exactly_once=exactly_once)
    result = await site.ended(other.s() | site.echo.s())
    assert await to_thread(result.get, timeout=0) == other.AsyncResult(result.parent.id).get(timeout=0) == 1
    assert await site.state(result.parent.id) == "PENDING"


@pytest.mark.parametrize("end", [{"later": [1]}, {"states": [{"id": "a", "state": "NEW", "later": 1}]}, None])
async def test_an_end_of_an_unknown_form_is_not_stored(site, shop, end):
    task_id = new_id()
    event = make_event(build_result(TaskOutcome(), task_id) | {"end": end}, task_id=task_id, handler=site.echo.name)
    await site.run()
    with pytest.raises(NoRoute):
        await apply(site.app, event, dsn=shop.dsn)
    assert not await shop.sql("SELECT 1 FROM receiver_inbox")


def note(word, tx=None):
    tx.execute(text("INSERT INTO notes (task_key, said) VALUES ('', :word)"), {"word": word})
    return word


async def test_a_task_with_exactly_once_runs_its_signals_itself(site):
    task, heard = site.task(note, exactly_once=True), []

    def listen(result, **_):
        heard.append(result)

    signals.task_success.connect(listen, sender=site.app.tasks[task.name])
    try:
        await site.ended(task.s("a") | site.echo.s())
    finally:
        signals.task_success.disconnect(listen, sender=site.app.tasks[task.name])
    assert [event.handler for event in site.events] == [task.name, site.echo.name]
    assert (heard, site.calls) == (["a"], ["a"])


@pytest.mark.parametrize("order", ["FRS", "SRF", "RSF", "SFR"])
async def test_the_ends_of_one_id_can_arrive_in_any_order(site, shop, order):
    """A task retries and fails, and then a person's retry succeeds."""

    def work(task):
        site.calls.append("work")
        if len(site.calls) == 1:
            raise task.retry(countdown=0)
        return fail("work") if len(site.calls) == 2 else 1

    task = site.task(work, bind=True)
    await site.ended(task.s().set(task_id="id"))
    events = site.events
    await site.ended(task.s().set(task_id="id"))
    by_letter = dict(zip("RFS", events + site.events, strict=True))
    await shop.sql("DELETE FROM receiver_results")
    seen = ""
    for letter in order:
        await apply(site.app, by_letter[letter], dsn=shop.dsn, name="replay")
        seen += letter
        assert (await site.state("id"))[0] == max(seen, key="RFS".index)


@pytest.mark.parametrize("length", [0, 600 * KIB], ids=["progress", "pieces"])
async def test_a_task_waits_for_mysql_to_store_a_state(site, shop, monkeypatch, length):
    def work(task):
        if not length:
            task.update_state(state="PROGRESS")
        return "x" * length

    result = await to_thread(site.task(work, bind=True).delay)
    async with MySQLProxy(*shop.run_dsn.hosts[0]) as proxy:
        for _ in range(2):  # each write has a second try of its own
            proxy.arm(RefuseConnect())
        with monkeypatch.context() as patch:
            patch.setenv("ORBIT_RECEIVER_DSN", replace(shop.run_dsn, hosts=(("127.0.0.1", proxy.port),)).render())
            events = await site.run()
        proxy.require_fired()
    assert ([event.state for event in events], len(await to_thread(result.get, timeout=0))) == (["SUCCEEDED"], length)


async def test_a_success_that_never_committed_is_not_deduplicated(make_site):
    site = make_site(worker_deduplicate_successful_tasks=True)

    class LosesFirstReport(Request):
        def on_success(self, *args):
            super().on_success(*args)  # from here on, Celery remembers the success
            if site.calls == ["step"]:
                raise ConnectionError

    step = site.task(lambda: site.calls.append("step"), acks_late=True, Request=LosesFirstReport)
    await site.ended(step.s() | site.echo.si("next"))
    assert site.calls == ["step", "step", "next"]


async def test_a_task_that_is_sent_by_its_name_stores_its_result(site):
    result = await to_thread(site.app.send_task, site.echo.name, (3,))
    await site.run()
    assert await to_thread(site.read, result.id) == ("SUCCESS", 3)


@pytest.mark.parametrize("serializer", ["json", pytest.param("pickle", marks=pytest.mark.long)])
async def test_a_huge_exception_is_shortened_and_keeps_its_class(make_site, serializer):
    site = make_site(result_serializer=serializer, accept_content=["json", "pickle"])
    result = await site.ended(site.task(lambda: fail("x" * 18_000_000)).s().on_error(site.echo.si("errback")))
    error, traceback = await to_thread(lambda: (result.result, result.traceback))
    assert (type(error), error.args[0][:3], site.calls) == (KeyError, "xxx", ["errback"])
    assert "in fail" in traceback
    assert len(traceback) + len(str(error)) < 20 * KIB
