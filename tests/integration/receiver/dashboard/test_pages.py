"""What the dashboard shows of real tasks, and what its buttons do."""

import asyncio
import re

import pytest
from celery import chord

from orbit.sdk import HTTPError, TaskState
from orbit.server.records.tables import schedules
from receiver.cli.commands.status import collect_status
from receiver.dashboard import decisions
from receiver.tracking.state import DisplayState, Location
from tests.support.database.admin import named_rows
from tests.support.processes.waiting import eventually
from tests.support.receiver.apps.failing_result_jobs import APP, book
from tests.support.receiver.celery_apps.failing_jobs import (
    charge,
    credit,
    debit,
    echo,
    hand_over,
    linger,
    mail,
    ship,
    step,
)
from tests.support.receiver.fixtures.dashboard import desk  # noqa: F401 - a fixture

pytestmark = pytest.mark.older_mysql

# ruff: noqa: F811 - the fixture

MARKUP = '<img src=x onerror="alert(1)">'


@pytest.mark.oceanbase
async def test_each_task_that_needs_a_person_is_one_row_and_can_be_repaired(desk, ran):
    members = [echo.s(1).set(task_id="good"), charge.s(MARKUP).set(task_id="member")]
    await desk.send(
        chord(members, echo.s().set(task_id="callback")),
        review=ship.s(7),
        final=debit.s("final"),
        later=echo.s(2).set(countdown=3600),
        letter=mail.s("ann"),
    )
    await desk.commit(step.statement("broken", key="a"), step.statement("held", key="b", after=["a"]))
    await desk.commit(book.statement("body", key="body"))
    before = ["a", "b", "body", "callback", "final", "good", "later", "letter", "member", "review"]
    assert sorted(await desk.listed()) == before, "all are in the outbox"

    async with desk.working("-Q", "celery,default", app=APP):
        await desk.until(member="failed", review="needs_review", body="failed", final="failed", a="needs_review")
        await eventually(lambda: desk.listed(cause="held"), lambda ids: sorted(ids) == ["b", "callback"])
        await eventually(lambda: desk.listed(state=DisplayState.SUCCEEDED), lambda ids: sorted(ids) == ["good"])
        await eventually(lambda: desk.task("final"), lambda one: not one.status.is_urgent)
        # The quarantine is written in the background. A list that is read at that moment can miss the task.
        await eventually(lambda: desk.task("body"), lambda one: one.facts.refusal is not None)
        assert {state.value: sorted(await desk.listed(state=state, limit=2)) for state in DisplayState} == {
            "scheduled": ["later"],
            "waiting": ["b", "callback", "letter"],
            "running": [],
            "succeeded": ["good"],
            "failed": ["body", "final", "member"],
            "needs_review": ["a", "review"],
            "cancelled": [],
        }
        assert sorted(await desk.listed(limit=3)) == before
        assert (await desk.listed(queue="mail"), await desk.listed(name="shop.charge")) == (["letter"], ["member"])

        # While the failed result has its next attempt, it counts as being retried.
        verdict = "4 tasks need a person, and no worker serves the queue mail"
        first = await eventually(lambda: desk.open("./"), lambda page: page.title == verdict)
        status = await eventually(lambda: collect_status(desk.settings, None), lambda one: one["verdict"] == verdict)
        assert status["unserved_queues"] == ["mail"]
        assert {"Flows", "Workers", "Schedules"} <= {label for label, _ in first.links}
        assert (bool(status["problems"]), "verdict problem" in first.html) == (True, True)
        answer = await ran.one("tasks", "--json", variables=desk.variables)
        assert sorted(one["id"] for one in answer.objects) == [
            "a",
            "b",
            "body",
            "callback",
            "final",
            "member",
            "review",
        ]

        for href in ("./", "list", "list?state=failed", "list?flows=only", "workers", "task?id=member"):
            page = await desk.open(href)
            assert (page.status, "celery.announce" in page.html, MARKUP in page.html) == (200, False, False), href
        for wanted in (f"('{MARKUP}',)", "ConnectionError: no answer", "in charge", "one@shop", "Asked for a retry"):
            assert wanted in page.text
        assert ("Told to stop" in page.text, (await desk.task("callback")).queue) == (False, "celery")
        assert "LookupError: no wallet body" in (await desk.open("task?id=body")).text

        # Asked before the repair, because this body is also tried again by itself.
        question = await desk.open(first.link("Retry shop.book"))
        desk.broken.unlink()
        assert (await desk.open(question.action, question.form)).status == 200
        question = await desk.open(first.link("Retry shop.ship"))
        assert "1 task may already have had an effect" in question.text
        failed = (await desk.open(first.link("Retry shop.charge"))).text
        assert ("inside once are not repeated" in failed, "may already" in failed) == (True, False)
        wrong = await desk.press(first.link("Resolve shop.ship"), outcome="succeeded", value="order 7")
        assert (wrong.status, "confirmed" in wrong.form) == (400, True)
        await desk.press(first.link("Resolve shop.ship"), outcome="succeeded", note="it has left the house")
        assert "1 task was retried" in (await desk.press(first.link("Retry shop.debit"))).text
        for flow in ("callback", "b"):
            await desk.press((await desk.open(f"task?id={flow}")).link("Retry"))
        await desk.until(**dict.fromkeys(("review", "body", "final", "member", "callback", "a", "b"), "succeeded"))
        assert "Resolved as succeeded it has left the house alice" in (await desk.open("task?id=review")).text
        assert re.search("Sent .* Rolled back.* Committed", (await desk.open("task?id=body")).text)
        assert "Retried alice" in (await desk.open("task?id=shop.debit[final]")).text
        assert "Retried alice" in (await desk.open("task?id=member")).text
        assert (await desk.notes(), sorted(await desk.listed())) == (["body", "final"], before)
        assert (await desk.open("./")).title == "No worker serves the queue mail"


@pytest.mark.long
async def test_a_replacement_is_no_second_row_and_a_double_click_acts_once(desk, api):
    await desk.send(failing=charge.s(1), replaced=hand_over.s("word"))
    async with desk.working():
        await desk.until(failing="failed", replaced="succeeded")
        assert sorted(await desk.listed()) == ["failing", "replaced"]
        desk.broken.unlink()
        for href in ((await desk.open("task?id=failing")).link("Retry"), "run?name=shop.tidy"):
            question = await desk.open(href)
            await asyncio.gather(*(desk.open(question.action, question.form) for _ in range(2)))
            await desk.open(question.action, question.form)
        await desk.until(failing="succeeded")
    async with desk.reading() as reader:
        runs = (await reader.client.get_celery_history("failing")).tasks
    assert ([bool(one.retry_of) for one in runs], len(await desk.listed(name="shop.tidy"))) == ([False, False, True], 1)


@pytest.mark.long
async def test_a_flood_is_paused_and_cancelled_step_by_step(desk, monkeypatch):
    monkeypatch.setattr(decisions, "BATCH_SIZE", 4)
    async with desk.working():
        await desk.press((await desk.open("./")).link("Pause mail"))
        await desk.send(**{f"flood{number}": mail.s(number) for number in range(10)}, other=echo.s(1))
        await desk.until(other="succeeded")
        await eventually(lambda: desk.listed(queue="mail", place=Location.ORBIT), lambda ids: len(ids) == 10)
        # The relay marks sent rows a moment later. Until then, they are counted in both places.
        await eventually(lambda: desk.listed(queue="mail", place=Location.OUTBOX), lambda ids: not ids)
        listed = await desk.open((await desk.open("./")).link("10"))
        page = await desk.open(listed.link("Cancel all"))
        assert "Cancel 10 tasks?" in page.text
        await desk.send(newer=mail.s("wanted"))

        monkeypatch.setattr(decisions, "REQUEST_BUDGET_S", 0)
        seen = []
        while "confirmed" in page.form:
            page = await desk.open(page.action, page.form)
            seen.append(page.form.get("changed"))
        assert (seen, "10 tasks were cancelled" in page.text) == (["4", "8", None], True)
        await desk.press((await desk.open("./")).link("Resume mail"))
        await desk.until(newer="succeeded")
    assert (len(await desk.listed(state=DisplayState.CANCELLED)), await desk.listed(state=DisplayState.WAITING)) == (
        10,
        [],
    )


@pytest.mark.long
async def test_a_task_that_is_cancelled_in_the_outbox_or_after_its_body_has_failed_has_no_effect(desk):
    await desk.send(unsent=credit.s("unsent"))
    await desk.commit(book.statement("body", key="body"))
    await desk.commit(step.statement("x", key="a", delay_s=3600), step.statement("y", key="b", after=["a"]))
    await desk.commit(step.statement("z", key="c", after=["a"]))
    for text in ("unsent", "b"):
        await desk.press((await desk.open(f"task?id={text}")).link("Cancel…"))
    await desk.press((await desk.open("task?id=c")).link("Start"))
    async with desk.working(app=APP):
        await desk.until(unsent="cancelled", b="cancelled", c="succeeded", body="failed", a="scheduled")
        await desk.press((await desk.open("task?id=body")).link("Cancel"))
        await desk.until(body="cancelled")
        await eventually(lambda: desk.open("./"), lambda page: page.title == "Everything works")
    assert (await desk.notes(), sorted(await desk.listed(state=DisplayState.CANCELLED))) == (
        [],
        ["b", "body", "unsent"],
    )


@pytest.mark.long
async def test_a_question_about_a_waiting_task_does_not_interrupt_it_once_it_runs(desk):
    await desk.send(slow=linger.s(), elsewhere=echo.s().set(queue="pdf"))
    old = await desk.open((await desk.open("task?id=slow")).link("Cancel"))
    ref = (await desk.task("slow")).ref

    async def has_started():
        """It is shown as running earlier: when it is only leased, or its outbox row is not yet marked as submitted."""
        async with desk.reading() as reader:
            (task,) = await reader.tasks_by_refs([ref])
        return task.facts.run is not None and task.facts.run.task.state is TaskState.RUNNING

    async with desk.working():
        await eventually(has_started)
        assert "left alone" in (await desk.open(old.action, old.form)).text
        async with desk.reading() as reader:
            task_id = (await desk.task("slow")).facts.run.task.task_id
            with pytest.raises(HTTPError, match="STATE_CONFLICT"):
                await reader.client.cancel_task(task_id, only_unstarted=True)
        desk.broken.unlink()
        await desk.until(slow="succeeded")
        assert ((await desk.open("./")).title, await desk.listed(queue="pdf")) == (
            "No worker serves the queue pdf",
            ["elsewhere"],
        )


@pytest.mark.long
async def test_a_queue_or_a_schedule_that_has_changed_since_the_question_is_left_alone(desk):
    async with desk.working(), desk.connect() as (settings, client, *_):
        await client.schedule("nightly", "shop.tidy", None, cron="0 3 1 1 *")
        questions = [await desk.open(href) for href in ("queue?name=mail&do=pause", "run?name=nightly")]
        await client.pause_queue(settings.credentials.queue_id, queue_name="mail")
        await client.schedule("nightly", "shop.purge", None, cron="0 3 1 1 *")
    for question in questions:
        assert (await desk.open(question.action, question.form)).title == "Nothing was changed"
    assert await desk.listed(name="shop.purge") == []


async def test_a_schedule_that_fails_is_in_the_verdict(desk, platform_dsn):
    async with desk.reading() as reader:
        await reader.client.schedule("nightly", "shop.tidy", None, cron="0 3 1 1 *")
    assert (await desk.open("./")).title == "Everything works"
    failing = f"UPDATE {schedules} SET last_error = 'its zone is gone' WHERE queue_id = %s"
    await named_rows(platform_dsn, failing, desk.settings.credentials.queue_id)
    assert (await desk.open("./")).title == "A schedule fails"
    assert "its zone is gone" in (await desk.open("schedules")).text


async def test_who_may_only_look_gets_no_button_and_changes_nothing(desk):
    await desk.send(one=echo.s(1))
    question = await desk.open((await desk.open("task?id=one")).link("Cancel"))
    for href in ("./", "list?state=waiting", "task?id=one"):
        page = await desk.open(href, may_change=False)
        assert ([href for _, href in page.links if href.startswith(("change", "queue"))], page.form) == ([], {})
    assert (await desk.open(question.action, question.form, may_change=False)).status == 403
    assert (await desk.open("change?" + "&".join(map("=".join, question.form.items())))).status == 200, "only asks"
    assert not (await desk.task("one")).facts.is_revoked


@pytest.mark.oceanbase
async def test_wrong_input_gets_a_page(desk):
    statuses = {
        "nothing": 404,
        "task?id=none": 404,
        "task?id=run:0": 404,
        "task?id=key:%C3%A4": 404,
        "task?id=": 400,
        "list?state=lost": 400,
        "list?since=yesterday": 400,
        "list?from=[": 400,
        'list?from={"orbit0":"x"}': 400,
        'list?from={"waiting0":"x"}': 400,
        "list?name=%F0%9F%92%A5&queue=%27&cause=%25&since=9999-12-31T23:59:59Z": 200,
        "change?do=retry": 400,
        "change?do=burn&all=on": 400,
        "change?do=retry&all=on": 400,
        "change?do=retry&all=on&state=failed": 200,
        "queue?name=none&do=pause": 400,
        "run?name=none": 404,
        "schedules": 200,
        "machinery": 200,
    }
    assert {href: (await desk.open(href)).status for href in statuses} == statuses
