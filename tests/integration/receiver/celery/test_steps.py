"""No step is dropped as the duplicate of another, and no chord waits for a member that cannot end. With `run_tasks`."""

from asyncio import to_thread

import pytest
from celery import Task, chain, chord, group
from celery.app.task import Context
from celery.exceptions import Ignore, Reject

from orbit.mysql.dsn import DSN
from orbit.mysql.lane import Lane
from receiver.celery.messages.steps import task_ids_in
from receiver.core.records.join_states import COLUMNS, Join
from receiver.flows import repairs
from receiver.testing import apply, make_event
from tests.support.receiver.fixtures.celery_site import make_site, site  # noqa: F401 - fixtures

pytestmark = pytest.mark.lowest

# ruff: noqa: F811 - fixtures

long = pytest.mark.long


def linked(echo, **options):
    return [echo.si("charge").set(link=echo.si(number).set(**options)) for number in range(3)]


REPLACEMENTS = {
    "group": lambda echo: group(linked(echo)),
    "links with one id": lambda echo: group(linked(echo, task_id="book")),
    "callback": lambda echo: chord([echo.si("first")], group(linked(echo))),
    "chains": lambda echo: group(step | echo.si("last") for step in linked(echo)),
}


@pytest.mark.parametrize("name", [name if name == "group" else pytest.param(name, marks=long) for name in REPLACEMENTS])
async def test_each_task_of_a_replacement_sends_its_own_link(site, name):
    await site.ended(site.task(lambda task: task.replace(REPLACEMENTS[name](site.echo)), bind=True).s())
    assert sorted(call for call in site.calls if isinstance(call, int)) == [0, 1, 2]


async def test_a_task_that_sends_itself_under_its_own_id_sends_each_link(site):
    def poll(task, left):
        if left:
            task.apply_async((left - 1,), task_id=task.request.id, link=site.echo.si(left).set(task_id="report"))

    await site.ended(site.task(poll, bind=True).s(3))
    assert sorted(site.calls) == [1, 2, 3]


LINKS = {
    "task": lambda note, name: note.si(name),
    "chord": lambda note, name: chord([note.si(f"{name} {number}") for number in range(2)], note.si(name)),
}


@pytest.mark.parametrize(
    ("kind", "options"),
    [
        ("task", {}),
        ("chord", {"compression": "zlib"}),
        pytest.param("task", {"serializer": "pickle"}, marks=long),
        pytest.param("chord", {"serializer": "pickle", "compression": "bzip2"}, marks=long),
    ],
)
async def test_a_link_that_a_replacement_adds_keeps_its_id_through_a_requeue(make_site, kind, options):
    def requeue_once(task, text):
        runs.append((text, list(task_ids_in(task.request.callbacks))))
        if len(runs) == 1:
            raise Reject(requeue=True)

    site, runs, ran = make_site(accept_content=["json", "pickle"]), [], []
    note = site.task(lambda task, name: ran.append((name, task.request.id)), bind=True)
    first_link, added_link = (LINKS[kind](note, name) for name in ("first", "added"))
    # Celery puts the replacement's own link before the one that it takes over.
    replacement = site.task(requeue_once, bind=True, acks_late=True).si("结果").set(link=[added_link], **options)
    await site.ended(site.task(lambda task: task.replace(replacement), bind=True).s().set(link=first_link))
    names, task_ids = zip(*ran, strict=True)
    assert sorted(name for name in names if " " not in name) == ["added", "first"]
    assert len(set(task_ids)) == len(set(names)) == len(ran)
    (text, ids_before_requeue), (requeued_text, _) = runs
    assert set(task_ids) <= set(ids_before_requeue)
    assert requeued_text == text == "结果"


def watched(site, *header):
    """A chord whose callback notes the values, and whose errback notes "errback"."""
    return chord([site.task(lambda: 1).s(), *header], site.echo.s().on_error(site.echo.si("errback")))


def suspended(site):
    """Return a task that leaves its outcome to somebody else, and a function for its request."""
    fields = {}

    def suspend(task):
        fields.update({name: task.request.get(name) for name in ("id", "group", "group_index", "chord")})
        raise Ignore

    return site.task(suspend, bind=True).si(), lambda: Context(fields)


@pytest.mark.parametrize("size", [1, pytest.param(600_000, marks=long)])
async def test_any_process_can_complete_a_member(site, size):
    member, request = suspended(site)
    await site.ended(watched(site, member))
    assert site.calls == []
    for _ in range(2):  # as after a double click
        await to_thread(site.app.backend.mark_as_done, request().id, "x" * size, request())
    await site.run()
    assert site.calls == [[1, "x" * size]]
    assert await to_thread(site.read, request().id) == ("SUCCESS", "x" * size)


@long
async def test_any_process_can_fail_a_member(site):
    member, request = suspended(site)
    result = await site.ended(watched(site, member))
    await to_thread(site.app.backend.mark_as_failure, request().id, KeyError("declined"), request=request())
    await site.run()
    assert (site.calls, await site.state(request().id)) == (["errback"], "FAILURE")
    assert "declined" in str(await to_thread(site.read, result.id))


@long
async def test_a_member_that_another_task_completes_counts_although_that_task_fails(site):
    member, request = suspended(site)
    await site.ended(watched(site, member))
    await site.ended(site.task(lambda: (site.app.backend.mark_as_done(request().id, 2, request()), 1 / 0)).s())
    assert site.calls == [[1, 2]]


@pytest.mark.parametrize("size", [1, pytest.param(600_000, marks=long)])
async def test_a_callback_gets_the_value_of_its_member_although_the_id_was_used_again(site, size):
    repeat, (last, request) = site.task(lambda text: text * size), suspended(site)
    await site.ended(watched(site, repeat.s("a").set(task_id="order-7"), last))
    assert await site.value(repeat.s("b").set(task_id="order-7")) == "b" * size
    await to_thread(site.app.backend.mark_as_done, request().id, 3, request())
    await site.run()
    assert site.calls == [[1, "a" * size, 3]]


async def test_a_chord_fails_if_both_steps_of_a_member_are_revoked(site):
    await to_thread(site.app.control.revoke, ["first", "second"])
    await site.run()
    await site.ended(watched(site, chain(site.echo.si(name).set(task_id=name) for name in ("first", "second"))))
    assert (site.calls, await site.state("first")) == (["errback"], "REVOKED")


@long
async def test_a_chord_fails_if_a_member_fails_before_its_last_group(site):
    await site.ended(watched(site, site.task(lambda: 1 / 0).s() | group(site.echo.s() for _ in range(3))))
    assert site.calls == ["errback"]


async def test_a_hook_that_stores_the_failure_again_takes_nothing_back(site):
    class Redacting(Task):
        def on_failure(self, _error, task_id, *_):
            self.backend.mark_as_failure(task_id, ValueError("redacted"))

    await site.ended(watched(site, site.task(lambda: 1 / 0, base=Redacting).s().on_error(site.echo.si("own"))))
    assert sorted(site.calls) == ["errback", "own"]


@pytest.mark.parametrize("steps", [0, pytest.param(2, marks=long)])
async def test_cancelling_the_callback_of_an_inner_chord_fails_the_outer_one(site, shop, steps):
    member, request = suspended(site)
    inner = chord([member, site.task(lambda: 2).s()], site.echo.s().set(task_id="inner"))
    result = await site.ended(watched(site, chain(inner, *(site.echo.s() for _ in range(steps))) if steps else inner))
    (row,) = await shop.sql(f"SELECT {COLUMNS} FROM receiver_joins WHERE join_id = 'chord {request().group}'")
    async with Lane(DSN.parse(shop.dsn, source="test"), name="test") as lane:
        assert [await repairs.discard(lane, Join._make(row.values())) for _ in range(2)] == [True, False]
    await site.run()
    assert (site.calls, await site.state("inner"), await site.state(result.id)) == (["errback"], "REVOKED", "FAILURE")


async def test_cancelling_a_chord_revokes_every_step_of_its_callback(site, shop):
    member, _ = suspended(site)
    ids = ["first", "left", "right", "last"]
    first, left, right, last = (site.echo.s().set(task_id=task_id) for task_id in ids)
    await site.ended(chord([member, site.task(lambda: 2).s()], chain(first, chord([left, right], last))))
    (row,) = await shop.sql(f"SELECT {COLUMNS} FROM receiver_joins")
    async with Lane(DSN.parse(shop.dsn, source="test"), name="test") as lane:
        assert await repairs.discard(lane, Join._make(row.values()))
    await site.run()
    assert {task_id: await site.state(task_id) for task_id in ids} == dict.fromkeys(ids, "REVOKED")
    assert site.calls == []
    assert len(await shop.sql("SELECT 1 FROM receiver_joins")) == 1, "the unsent chord would look like a lost one"


async def test_a_repaired_member_gives_its_value_despite_a_stale_copy(site, shop):
    (last, request), failed = suspended(site), await site.ended(site.task(lambda: 1 / 0).s())
    await site.ended(watched(site, last))
    # As 0.7.0 has stored it: the success of a retry, beside the chord's copy of the failure.
    (failure,) = await shop.sql(f"SELECT HEX(content) AS content FROM receiver_results WHERE result_id = '{failed.id}'")
    stale = f"state = 'FAILURE', content = UNHEX('{failure['content']}')"
    await shop.sql(f"UPDATE receiver_results SET {stale} WHERE part <> ''")
    assert await shop.sql("SELECT 1 FROM receiver_results WHERE part <> '' AND state = 'FAILURE'")
    await to_thread(site.app.backend.mark_as_done, request().id, 2, request())
    await site.run()
    assert site.calls == [[1, 2]]


async def test_a_late_review_of_a_step_that_has_succeeded_does_not_fail_its_chord(site, shop):
    (last, request), first = suspended(site), site.task(lambda: None)
    await site.ended(watched(site, first.s() | last))
    (success,) = [event for event in site.events if event.handler == first.name]
    # As if an operator's retry had been quicker than the announcement of the review.
    about = {name: getattr(success, name) for name in ("key", "handler", "labels", "queue_id")}
    review = make_event(state="NEEDS_REVIEW", error_code="EXIT_1", effect_uncertain=True, **about)
    await apply(site.app, review, dsn=shop.dsn)
    assert await site.run(), "the review was announced"
    await to_thread(site.app.backend.mark_as_done, request().id, 2, request())
    await site.run()
    assert site.calls == [[1, 2]]
