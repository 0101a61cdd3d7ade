"""`status` and the dashboard name the flows that nothing leads to, and the internal tasks that keep failing."""

import asyncio
import base64
import os
import threading

import pytest
from celery import chord, group

from receiver.cli.commands.status import collect_status
from receiver.flows.stalls.flows import StallCheck, StallReport
from tests.integration.receiver.core.commands.test_rows_examined import examined
from tests.integration.receiver.dashboard.test_cost import copy_row
from tests.support.database.admin import named_rows
from tests.support.processes.waiting import eventually
from tests.support.receiver.apps.failing_result_jobs import APP, knock
from tests.support.receiver.celery_apps.failing_jobs import charge, credit, echo, hand_over, mail, shrug, step
from tests.support.receiver.fixtures.dashboard import desk  # noqa: F401 - a fixture

# ruff: noqa: F811 - the fixture

WORKS = "Everything works"
KEYS = "RECEIVER_ENCRYPTION_KEYS"


async def status(desk):
    return await collect_status(desk.settings, None)


async def check(desk, most=2000):
    async with desk.connect() as (settings, client, lanes, *_):
        return await StallCheck(client, lanes, settings.subscription_id, limit=most).run(within_s=120)


async def until_rows(desk, query):
    return await eventually(lambda: named_rows(desk.dsn, query))


async def until_sent(desk):
    waiting = "SELECT 1 FROM receiver_outbox WHERE state = 'waiting'"
    await eventually(lambda: named_rows(desk.dsn, waiting), lambda rows: not rows)


def new_key():
    return base64.urlsafe_b64encode(os.urandom(32)).decode()


@pytest.mark.long
async def test_a_chord_with_an_ignored_member_is_named_until_it_is_repaired_or_given_up(desk, ran):
    await desk.send(
        chord([echo.s(1), shrug.s(2).set(task_id="member")], echo.s().set(task_id="repaired")),
        chord([shrug.s(1) | echo.s()], echo.s().set(task_id="given-up")),
        chord([chord([echo.s(1).set(countdown=3600) | echo.s()], echo.s()), echo.s(2)], echo.s()),
    )
    assert await check(desk) == StallReport(), "the members are still in the outbox"
    async with desk.working():
        found = await eventually(lambda: status(desk), lambda found: len(found.get("warnings", ())) == 2)
        assert found["problems"] == [], "a webhook may still complete these members"
        assert [flow["callback_id"] for flow in found["flows_stalled"]] == ["repaired", "given-up"]
        page = await eventually(lambda: desk.open("./"), lambda page: "Ignore" in page.text)
        assert WORKS not in {page.title, found["verdict"]}
        assert all(flow["chord"] in page.text for flow in found["flows_stalled"])

        assert "orbit task retry member" in found["warnings"][0]
        desk.broken.unlink()
        async with desk.connect() as connections:
            await connections.client.retry_task("again", (await desk.task("member")).facts.run.task.task_id)
        assert [stalled.flow.callback_id for stalled in (await check(desk)).stalled] == ["given-up"]
        await desk.until(repaired="succeeded")

        command = found["warnings"][1].rpartition("run: receiver ")[2]
        assert (await ran.one(*command.split(), variables=desk.variables)).code == 0
        await eventually(lambda: status(desk), lambda found: found.get("verdict") == WORKS)


@pytest.mark.long
async def test_a_chord_whose_inner_chord_was_given_up_is_named_with_a_command_that_works(desk, ran):
    async def follow(advice):
        command = advice.rpartition("run: receiver ")[2]
        assert (await ran.one(*command.split(), variables=desk.variables)).code == 0

    await desk.send(chord([chord([shrug.s(1), echo.s(2)], echo.s()), echo.s(3)], echo.s()))
    async with desk.working():
        found = await eventually(lambda: status(desk), lambda found: len(found.get("warnings", ())) == 2)
        await follow(found["warnings"][1])
        await eventually(lambda: status(desk), lambda found: found.get("notes") and "warnings" not in found)
        # That report may have read its verdict before the change, because its queries run side by side.
        found = await status(desk)
        assert found["verdict"] != WORKS
        await follow(found["notes"][0])
        await eventually(lambda: status(desk), lambda found: found.get("verdict") == WORKS)


@pytest.mark.medium
async def test_an_internal_task_is_named_while_it_keeps_failing(desk):
    def names_the_task(text):
        return all(word in text for word in ("celery.announce", "shop.echo (callback)", "CHORD_INCOMPLETE"))

    await desk.send(chord([mail.s("ann")], echo.s().set(task_id="callback")))
    # As after a restore beside a separate Orbit, the chord's task runs although its join is not complete.
    await named_rows(desk.dsn, "UPDATE receiver_outbox SET state = 'waiting', due_at = created_at")
    async with desk.working("-Q", "celery"):
        # Each look is a moment of its own, at which the task can be in its next attempt.
        found = await eventually(lambda: status(desk), lambda found: any(map(names_the_task, found["problems"])))
        (problem,) = found["problems"]
        await eventually(lambda: desk.open("./"), lambda page: names_the_task(page.text))
        async with desk.connect() as connections:
            await connections.client.cancel_task(problem.split()[-1])
        await eventually(lambda: status(desk), lambda found: not found["problems"])


@pytest.mark.long
async def test_a_complete_chord_whose_task_was_cancelled_is_named_until_it_is_retried_or_dismissed(
    desk, ran, monkeypatch
):
    # The worker lacks the key, so the chords' own tasks stay waiting in Orbit.
    monkeypatch.setenv(KEYS, new_key())
    await desk.send(*(chord([echo.s(1)], echo.s(word).set(encrypted=True)) for word in ("small", "x" * 400_000)))
    await named_rows(desk.dsn, "DELETE FROM receiver_outbox WHERE state = 'waiting'")
    await named_rows(desk.dsn, "UPDATE receiver_outbox SET state = 'waiting', due_at = created_at")
    await named_rows(desk.dsn, "UPDATE receiver_joins SET state = 'released'")
    async with desk.working():
        await until_sent(desk)
    async with desk.connect() as connections:
        for row in await named_rows(desk.dsn, "SELECT task_id FROM receiver_outbox"):
            await connections.client.cancel_task(row["task_id"])
        first, second = (await status(desk))["problems"]
        await connections.client.retry_task("again", first.split()[-1])
    assert (await status(desk))["problems"] == [second]
    assert (await ran.one("dismiss", variables=desk.variables)).out == "dismissed=1\n"
    assert (await status(desk))["problems"] == []
    assert await named_rows(desk.dsn, "SELECT 1 FROM receiver_joins WHERE state = 'released'"), "the retry goes on"


@pytest.mark.long
async def test_a_chord_is_named_whose_member_was_discarded_in_the_outbox(desk, ran):
    await desk.send(chord([mail.s("ann"), echo.s(1)], echo.s().set(task_id="callback")))
    (row,) = await named_rows(desk.dsn, "SELECT operation_key FROM receiver_outbox WHERE handler = 'shop.mail'")
    await ran.one("outbox", "discard", row["operation_key"], variables=desk.variables)
    async with desk.working():
        found = await eventually(lambda: status(desk), lambda found: found["problems"])
    assert [flow["callback_id"] for flow in found["flows_stalled"]] == ["callback"]


@pytest.mark.long
async def test_an_internal_task_without_any_worker_changes_the_verdict(desk):
    async with desk.connect() as connections:
        await connections.client.submit("celery.announce", {}, version="end", payload_version="celery")
    assert (await status(desk))["verdict"] != WORKS


@pytest.mark.long
async def test_a_chord_that_is_still_being_sent_is_only_a_warning(desk):
    go_on = threading.Event()

    def members():
        yield from (echo.s(number) for number in range(4))
        go_on.wait()
        yield echo.s(4)

    async with desk.working():
        sending = asyncio.create_task(asyncio.to_thread(lambda: chord(members(), echo.s().set(task_id="all")).delay()))
        try:
            found = await eventually(lambda: status(desk), lambda found: "warnings" in found)
        finally:
            go_on.set()
            await sending
        assert (found["problems"], found["verdict"] == WORKS) == ([], False)
        await desk.until(all="succeeded")
        assert (await status(desk))["verdict"] == WORKS


@pytest.mark.long
async def test_members_that_wait_for_a_queue_or_for_their_commit_are_live(desk):
    async with desk.working(app=APP):
        await desk.press("queue?name=mail&do=pause")
        await desk.send(
            chord([mail.s("ann") | echo.s()], echo.s()),
            chord([mail.s("x" * 400_000) | echo.s()], echo.s()),
            chord([mail.s("bo").set(serializer="pickle") | echo.s()], echo.s()),
            chord([knock.s("front").set(task_id="unstored") | echo.s()], echo.s()),
        )
        await desk.until(unstored="failed")
        await until_sent(desk)
        assert await check(desk) == StallReport()


@pytest.mark.long
async def test_a_failed_chord_is_named_if_it_cannot_call_its_errback(desk):
    await desk.send(chord([charge.s(1), shrug.s(2).set(task_id="member")], echo.s()))
    async with desk.working():
        (stalled,) = (await eventually(lambda: check(desk), lambda found: found.stalled)).stalled
    assert (stalled.member, stalled.flow.join.failed) == ("member", 1)


@pytest.mark.long
async def test_what_cannot_be_read_is_neither_stalled_nor_healthy(desk, monkeypatch):
    monkeypatch.setenv(KEYS, new_key())
    await desk.send(
        chord([echo.s(1).set(encrypted=True) | echo.s(), echo.s(2).set(encrypted=True) | echo.s()], echo.s())
    )
    assert await check(desk) == StallReport()
    stalled, unchecked = await check(desk, most=1)
    assert (list(stalled), bool(unchecked)) == ([], True)
    monkeypatch.delenv(KEYS)
    found = await status(desk)
    assert (found["problems"], "flows_stalled" in found, "flows_unchecked" in found) == ([], False, True)


@pytest.mark.long
async def test_a_task_is_named_whose_member_will_get_no_result(desk, ran, platform_dsn):
    await desk.commit(step.statement("fine", key="a", delay_s=3600), step.statement("fine", key="b", after=["a"]))
    async with desk.working():
        await until_rows(desk, "SELECT 1 FROM receiver_members")
        (row,) = await until_rows(desk, "SELECT task_id FROM receiver_outbox WHERE state = 'submitted'")
    assert await check(desk) == StallReport()
    async with desk.connect() as connections:
        await connections.client.cancel_task(row["task_id"])
        assert await check(desk) == StallReport(), "its result is on its way"
        delivery_id = (await desk.task("a")).facts.run.delivery.delivery_id
        await named_rows(platform_dsn, "UPDATE deliveries SET state = 'EXPIRED' WHERE delivery_id = %s", delivery_id)
        await connections.client.discard_delivery(delivery_id)
    (problem,) = (await status(desk))["problems"]
    assert (await ran.one(*problem.rpartition("run: receiver ")[2].split(), variables=desk.variables)).code == 0
    assert (await status(desk))["problems"] == []


@pytest.mark.long
async def test_finished_tasks_are_not_read(desk):
    await desk.commit(step.statement("fine", key="a", delay_s=3600), step.statement("fine", key="b", after=["a"]))
    await desk.send(chord([shrug.s(1)], echo.s()))
    async with desk.working():
        await until_rows(desk, "SELECT 1 FROM receiver_members")
        await eventually(lambda: check(desk), lambda found: found.stalled)
    await copy_row(desk, "receiver_outbox", "operation_key = 'a'", range(5000), operation_key="n")
    counts = {}
    async with examined(desk.dsn, counts, "check", (" receiver_outbox",)):
        assert len((await check(desk)).stalled) == 1
    assert 0 < counts["check"] < 100


@pytest.mark.long
async def test_a_busy_and_healthy_system_raises_no_alarm(desk, monkeypatch):
    desk.broken.unlink()
    desk.variables[KEYS] = new_key()
    monkeypatch.setenv(KEYS, desk.variables[KEYS])

    def members(number):
        yield echo.s(1) | echo.s() | echo.s() | echo.s()
        yield chord([echo.s(1) | echo.s(), echo.s(2)], echo.s()) | echo.s()
        yield echo.s(1) | group(echo.s(), echo.s()) | echo.s() | group(echo.s(), echo.s()) | echo.s()
        yield chord([chord([echo.s(1)], echo.s())], echo.s())
        yield hand_over.s(1) | hand_over.s()
        yield credit.s(f"wallet {number}") | echo.s()
        yield echo.s(1).set(encrypted=True, countdown=1) | echo.s()
        yield echo.s(1) | group(echo.s(), echo.s())

    unfinished = "SELECT 1 FROM receiver_outbox WHERE state = 'blocked'"
    checks = 0
    async with desk.working():
        for number in range(4):
            keys = [f"{number}-{place}" for place in range(4)]
            await desk.commit(*(step.statement("fine", key=key, after=keys[:place]) for place, key in enumerate(keys)))
            await desk.send(*(chord([member, echo.s(0)], echo.s()) for member in members(number)))
            async with asyncio.timeout(120):
                while await named_rows(desk.dsn, unfinished):
                    assert await check(desk) == StallReport()
                    checks += 1
    assert checks


@pytest.mark.long
async def test_a_backlog_between_two_chords_does_not_use_up_the_search(desk):
    def later(number):
        return echo.s(number).set(countdown=3600)

    async with desk.working():
        for signatures in ([chord([later(0)], echo.s())], map(later, range(350)), [chord([later(0)], echo.s())]):
            await desk.send(*signatures)
            await until_sent(desk)
    assert await check(desk, most=250) == StallReport()
