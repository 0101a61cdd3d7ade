"""The races of joins, each in an exact order on real connections."""
# ruff: noqa: F811 - fixtures

import asyncio
import itertools
from functools import partial

import pytest
from sqlalchemy import text

from orbit.mysql.errors import CommitUnconfirmed
from orbit.protocol.json.values import new_id
from orbit.sdk import InvalidRequest
from receiver import App
from receiver.app.revoked import RevocationLookup, RevocationReader
from receiver.core.handler.call import Handler
from receiver.core.handler.mistakes import Mistakes
from receiver.core.inbox.calls.run import HandlerCalls
from receiver.core.inbox.unchecked import UncheckedStore
from receiver.core.settings import DEFAULT_NAME
from receiver.flows.decision import failure_key
from receiver.flows.outcome import MemberReport, NewChord, TaskOutcome, build_result, step_from_row
from receiver.outbox.records.revocations import make_target
from receiver.outbox.request import build_row
from receiver.testing import make_event
from receiver.testing.results import QUEUE_ID
from tests.support.processes.waiting import DEADLINE_S
from tests.support.receiver.fixtures.joins import HELD, RELEASED, WAITS, flows, step, task  # noqa: F401
from toxiproxy.common.faults import CutBeforeCommit, DropCommitOk
from toxiproxy.mysql.proxy import MySQLProxy

pytestmark = [pytest.mark.lowest, pytest.mark.older_mysql]


def ending(**parts):
    """Return the result of a Celery task with this end."""
    task_id = new_id()
    return make_event(build_result(TaskOutcome(**parts), task_id), task_id=task_id, handler=step.name)


def chord(name, size=2):
    """Return a chord whose blocked row has its name as the key."""
    made = step_from_row(build_row(step.name, "", name, {"queue_id": QUEUE_ID}) | {"head_start_s": -(10**9)})
    return NewChord(name, made, size)


class After:
    """A task `last` that waits for `a` and `b`."""

    def __init__(self, flows):
        self.member = flows.event
        self.begin = partial(flows.joined, task("a"), task("b"), task("last", "a", "b"))


class OfChord:
    """The same as a chord."""

    def __init__(self, flows):
        self.begin = partial(flows.store, ending(chords=[chord("last")]))

    async def member(self, key, state="SUCCEEDED", **_):
        return ending(members=[MemberReport("last", key, state == "SUCCEEDED")])


@pytest.fixture(params=[After, OfChord])
async def join(request, flows):
    made = request.param(flows)
    await made.begin()
    return made


async def test_of_members_that_end_together_the_last_to_commit_releases(flows, join):
    a, b = await join.member("a"), await join.member("b")
    async with flows.before_commit(lambda lane: flows.store(a, lane=lane)) as group:
        group.create_task(flows.store(b))
        await flows.database.until_waiting(1)
        assert await flows.state("last") == WAITS
    assert await flows.state("last") == RELEASED


async def test_a_member_that_reports_twice_counts_once(flows, join):
    await flows.store(first := await join.member("a"))
    await flows.store(first)
    for state in ("SUCCEEDED", "FAILED"):
        await flows.store(await join.member("a", state, task_id=new_id(), retry_of=first.task_id))
        assert await flows.state("last") == WAITS
    await flows.store(await join.member("b"))
    assert await flows.state("last") == RELEASED


@pytest.mark.oceanbase
@pytest.mark.parametrize(("fault", "is_stored"), [(DropCommitOk(), True), (CutBeforeCommit(), False)])
async def test_a_lost_commit_counts_and_releases_once(flows, join, fault, is_stored):
    run = flows.database.dsns.run
    async with MySQLProxy(*run.hosts[0]) as proxy:
        for key, before, after in (("a", WAITS, WAITS), ("b", WAITS, RELEASED)):
            event, armed = await join.member(key), proxy.arm(fault)
            with pytest.raises(CommitUnconfirmed):
                await flows.store(event, lane=flows.database.lane(run.with_host("127.0.0.1", proxy.port)))
            assert (bool(armed.fired), await flows.state("last")) == (True, after if is_stored else before)
            assert (await flows.store(event)).duplicate is is_stored
            assert await flows.state("last") == after
    assert await flows.sql("SELECT succeeded FROM receiver_joins") == [{"succeeded": 2}]


async def test_a_member_that_commits_while_its_join_is_made_is_found_by_the_next_check(flows):
    await flows.commit(task("a"), task("last", "a"))
    a = await flows.event("a")
    async with flows.before_commit(lambda lane: flows.store(a, lane=lane)):
        await flows.check()
    assert await flows.state("last") == WAITS, "neither transaction could see the other"
    await flows.check()
    assert await flows.state("last") == RELEASED


async def test_a_join_that_commits_after_its_member_finds_it_at_the_next_check(flows):
    await flows.commit(task("a"), task("last", "a"))
    async with flows.before_commit(lambda lane: flows.checks(lane).check("last", QUEUE_ID)):
        await flows.end("a")
    assert await flows.state("last") == WAITS
    await flows.check()
    assert await flows.state("last") == RELEASED


async def test_two_processes_make_one_join(flows):
    await flows.commit(task("a"), task("last", "a"))
    async with flows.before_commit(lambda lane: flows.checks(lane).check("last", QUEUE_ID)) as group:
        group.create_task(flows.checks().check("last", QUEUE_ID))
        await flows.database.until_waiting(1)
    await flows.end("a")
    assert await flows.state("last") == RELEASED


async def test_a_member_that_ends_while_its_chord_is_written_counts(flows):
    begin, member = ending(chords=[chord("last", 1)]), ending(members=[MemberReport("last", "a", True)])
    async with flows.before_commit(lambda lane: flows.store(begin, lane=lane)) as group:
        group.create_task(flows.store(member))
        await flows.database.until_waiting(1)
    assert await flows.state("last") == RELEASED


@pytest.mark.oceanbase
async def test_a_chord_is_released_in_any_order_of_a_replay_and_never_early(flows):
    lane = flows.lane()
    for order in itertools.permutations(range(3)):
        name = "".join(map(str, order))
        events = [ending(chords=[chord(name)]), *(ending(members=[MemberReport(name, one, True)]) for one in "ab")]
        for number in order:
            waiting = "SELECT 1 FROM receiver_outbox WHERE operation_key = %s AND state <> 'blocked'"
            assert not await flows.sql(waiting, name)
            await flows.store(events[number], lane=lane)
        assert await flows.state(name) == RELEASED


async def test_a_failed_chord_is_announced_once_and_a_repair_releases_it(flows):
    await flows.store(ending(chords=[chord("last")], members=[MemberReport("last", "a", False)]))
    assert await flows.state("last") == HELD
    await flows.store(ending(members=[MemberReport("last", "b", True)]))
    await flows.submit(failure_key("last"))
    await flows.store(ending(members=[MemberReport("last", "a", False)]))
    assert (await flows.state("last"))[1] == "failed"
    await flows.store(ending(members=[MemberReport("last", "a", True)]))
    assert [await flows.state(key) for key in ("last", failure_key("last"))] == [RELEASED, ("submitted", None)]


@pytest.mark.oceanbase
async def test_a_retry_counts_although_a_replay_brings_the_failure_later(flows):
    await flows.joined(task("a"), task("b"), task("last", "a", "b"))
    failure = await flows.event("a", "FAILED")
    await flows.end("a", task_id=new_id(), retry_of=failure.task_id)
    await flows.store(failure)
    await flows.check()
    assert (await flows.state("last"), (await flows.result("a")).state) == (WAITS, "SUCCEEDED")


@pytest.mark.oceanbase
@pytest.mark.parametrize(("is_replayed", "state"), [(True, "refused"), (False, "waiting")])
async def test_a_task_that_a_replay_derives_is_only_in_doubt_if_its_last_member_is_replayed(flows, is_replayed, state):
    def derive(tx, _):
        tx.execute(member := step.statement())
        tx.execute(last := step.statement(after=[member.key]))
        keys.extend([str(member.key), str(last.key)])

    keys, deriving, first = [], App(), make_event(handler="parent")
    deriving.on("parent")(derive)
    deriving.ignore(step.name)
    handler = Handler(deriving, Mistakes(), "reader")
    with handler.replaying({first.event_id}):
        await flows.store(first, handler=handler)
    await flows.check()
    assert [await flows.state(key) for key in keys] == [("refused", None), WAITS]
    second = await flows.event(keys[0])
    with handler.replaying({second.event_id} if is_replayed else ()):
        await flows.store(second, handler=handler)
    assert await flows.state(keys[1]) == (state, "released")


@pytest.mark.parametrize("order", [("replayed", "new"), ("new", "replayed")])
async def test_a_batch_of_a_replay_may_only_wait_for_a_lost_key_on_behalf_of_a_replayed_result(flows, order):
    def follow(tx, events):
        for event in events:
            try:
                tx.execute(task(f"after-{event.key}", "lost"))
            except InvalidRequest:
                refused.append(event.key)

    refused, following = [], App()
    following.on("parent", batch=True)(follow)
    events = {key: make_event(handler="parent", key=key) for key in order}
    handler = Handler(following, Mistakes(), "reader")
    store = UncheckedStore(flows.lane(), consumer_name=DEFAULT_NAME, queue_id=QUEUE_ID, on_result=handler)
    deadline = asyncio.get_running_loop().time() + DEADLINE_S
    with handler.replaying({events["replayed"].event_id}):
        await store.apply_batch(list(events.values()), deadline, HandlerCalls(handler, deadline))
    assert (refused, await flows.state("after-replayed")) == (["new"], ("blocked", None))


async def test_results_that_begin_each_others_chords_do_not_deadlock(flows):
    """A third transaction holds one join, so that each of the two has taken all locks that it can."""
    await flows.store(ending(members=[MemberReport(name, "a", True) for name in "xy"]))
    first, second = (
        ending(chords=[chord(one)], members=[MemberReport(other, "b", True)]) for one, other in ("xy", "yx")
    )  # fmt: skip
    holder = ending(members=[MemberReport("x", "a", True)])
    async with flows.before_commit(lambda lane: flows.store(holder, lane=lane)) as group:
        for count, event in enumerate((first, second), 1):
            group.create_task(flows.store(event))
            await flows.database.until_waiting(count)
    assert [await flows.state(name) for name in "xy"] == [RELEASED, RELEASED]


async def test_a_result_that_overtakes_the_relay_can_be_read_by_the_task_that_it_releases(flows):
    await flows.joined(task("a"), task("last", "a"))
    await flows.end("a", task_id=new_id())
    assert (await flows.state("last"), (await flows.result("a")).result) == (RELEASED, "a")


async def is_revoked(flows, key):
    return bool(
        await RevocationReader(flows.lane(), QUEUE_ID).find(RevocationLookup(key, (make_target("key", key),), 0))
    )


def cancel(key):
    return partial(step.cancel, key)


@pytest.mark.oceanbase
@pytest.mark.parametrize(
    "isolation", [pytest.param("REPEATABLE READ", marks=pytest.mark.not_on_oceanbase), "READ COMMITTED"]
)
@pytest.mark.parametrize("holds", ["row", "revocation"])
async def test_a_result_does_not_wait_for_an_application_that_then_wants_its_rows(flows, isolation, holds):
    counting, count = App(), "UPDATE tally SET number = number + 1 WHERE id = 1"
    counting.on(step.name)(lambda tx, _: tx.execute(count) and None)
    await flows.sql("CREATE TABLE tally (id INT PRIMARY KEY, number INT)")
    await flows.sql("INSERT INTO tally VALUES (1, 0)")
    await flows.joined(task("a"), task("last", "a"), task("other", "a"))
    holding = task("last", "a") if holds == "row" else cancel("last")
    async with flows.application(holding, isolation=isolation) as execute:
        await flows.store(await flows.event("a"), handler=counting)
        await flows.checks().check_due()
        assert await flows.state("other") == RELEASED
        assert await flows.state("last") == (("blocked", "ready") if holds == "row" else RELEASED)
        await execute(text(count))
    await flows.checks().check_due()
    assert (await flows.state("last"), await is_revoked(flows, "last")) == (RELEASED, holds == "revocation")


@pytest.mark.oceanbase
async def test_a_cancellation_during_the_release_holds(flows):
    await flows.joined(task("a"), task("last", "a"))
    a = await flows.event("a")
    async with flows.before_commit(lambda lane: flows.store(a, lane=lane)):
        await asyncio.wait_for(flows.commit(cancel("last")), 30)
    assert (await flows.state("last"), await is_revoked(flows, "last")) == (RELEASED, True)


@pytest.mark.oceanbase
async def test_only_a_cancellation_of_this_task_outlasts_its_release(flows):
    await flows.commit(cancel("later"))
    await flows.joined(task("a"), task("last", "a"), task("later", "a"))
    await flows.commit(cancel("last"))
    await flows.end("a")
    assert [await is_revoked(flows, key) for key in ("last", "later")] == [True, False]
    await flows.sql("DELETE FROM receiver_joins")  # the cancellation itself was renewed too
    assert [await is_revoked(flows, key) for key in ("last", "later")] == [True, False]


@pytest.mark.oceanbase
async def test_a_cancellation_does_not_reach_a_task_that_takes_the_key_of_a_released_one(flows):
    await flows.joined(task("a"), task("last", "a"))
    await flows.end("a")
    await flows.commit(cancel("last"))
    await flows.sql("UPDATE receiver_outbox SET state = 'discarded' WHERE operation_key = 'last'")
    await flows.commit(task("last"))
    assert not await is_revoked(flows, "last")
