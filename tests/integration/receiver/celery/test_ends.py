"""A task ends once, whatever dies and whatever a person decides. One worker with Django and children runs all tests."""

from asyncio import to_thread
from uuid import uuid4

import pytest
from celery import chord

from tests.support.database.admin import sql
from tests.support.django_celery.site import Site
from tests.support.processes.forked import python
from tests.support.processes.waiting import eventually, until
from tests.support.receiver.celery_apps import scripted_jobs as ends
from tests.support.receiver.celery_apps.scripted_jobs import late, once, plain, watched
from tests.support.receiver.fixtures.process import message

pytestmark = pytest.mark.lowest

long = pytest.mark.long

# One statement, so that no task is missed on its way from one table to the next.
UNFINISHED = """
SELECT (SELECT COUNT(*) FROM receiver_outbox WHERE state = 'waiting')
    + (SELECT COUNT(*) FROM orbit_tasks WHERE state IN ('WAITING', 'LEASED', 'RUNNING'))
    + (SELECT COUNT(*) FROM orbit_deliveries WHERE state IN ('PENDING', 'LEASED'))
"""
HISTORY = """
SELECT task_id, state FROM orbit_tasks WHERE labels LIKE %s AND handler LIKE 'ends.%%' ORDER BY created_at
"""


@pytest.fixture(scope="module")
async def site(mysql, tmp_path_factory):
    database, folder = await to_thread(mysql.create_database, "ends"), tmp_path_factory.mktemp("ends")
    made = Site(await to_thread(mysql.create_account, database, ["ALL PRIVILEGES"], for_tests=True), folder)
    made.settings = {"RECEIVER_HANDLER": f"{ends.__name__}:app"}
    await made.install()
    await sql(made.dsn, "CREATE TABLE kept (id VARCHAR(64), value TEXT)")
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("ORBIT_RECEIVER_DSN", made.dsn.render())
        patch.setenv("SITE_CALLS", str(folder / "calls"))
        async with made.process("receiver", "work", "-c", "3") as worker:
            await worker.logged(message("working"), within_s=120)
            yield made
    await to_thread(mysql.drop_database, database)


class Flow:
    """The tasks of one test. Each has a name, from which its word and its Celery id follow."""

    def __init__(self, dsn):
        self.dsn, self._prefix = dsn, uuid4().hex

    def id(self, name):
        return f"{self._prefix}-{name}"

    def step(self, name, *acts, task=plain, **options):
        return task.s(word=self.id(name), acts=acts or ["return"]).set(task_id=self.id(name), **options)

    def chain(self, *acts, **options):
        return self.step("task", *acts, **options).on_error(self.step("errback")) | self.step("next")

    def chord(self, *acts, **options):
        header = [self.step("other"), self.step("task", *acts, **options)]
        return chord(header, self.step("next").on_error(self.step("errback")))

    def given(self, name):
        """Return the argument of each call."""
        return ends.noted(self.id(name))

    async def until_noted(self, name):
        await until(lambda: self.given(name))

    def let_go(self, name):
        ends.note(f"{self.id(name)}:go")

    async def send(self, canvas, *, unfinished=0):
        await to_thread(canvas.apply_async)
        await self.settle(unfinished)

    async def settle(self, unfinished=0):
        await eventually(lambda: sql(self.dsn, UNFINISHED), lambda rows: rows[0][0] == unfinished, within_s=90)

    async def history(self, name="task"):
        return await sql(self.dsn, HISTORY, f'%"{self.id(name)}"%')

    async def states(self, name="task"):
        """Return Celery's state, and then those of Orbit's tasks with that id."""
        state = await to_thread(lambda: ends.app.AsyncResult(self.id(name)).state)
        return [state, *(state for _, state in await self.history(name))]

    async def value(self, name="task"):
        return await to_thread(lambda: ends.app.AsyncResult(self.id(name)).result)

    async def command(self, program, *words, code=0):
        process = await python(f"cmd/{program}", *words, env={"ORBIT_RECEIVER_DSN": self.dsn.render()})
        out, errors = await process.communicate()
        assert process.returncode == code, (out, errors)
        return errors.decode()

    async def decide(self, verb, *options, unfinished=0):
        """Run `orbit task VERB` for the first task of "task"."""
        await self.command("orbit", "task", verb, (await self.history())[0][0], *options)
        await self.settle(unfinished)

    async def resolve(self, outcome, *options, unfinished=0):
        code = ("--error-code", "NEVER_DONE") if outcome == "failed" else ()
        await self.decide("resolve", "--outcome", outcome, "--evidence", "seen", *code, *options, unfinished=unfinished)

    async def be_refused_a_success(self):
        """Try to resolve the first task of "task" as succeeded, and expect the id of its retry in the refusal."""
        (first, _), (retry, _) = await self.history()
        options = ("--outcome", "succeeded", "--evidence", "seen")
        assert retry in await self.command("orbit", "task", "resolve", first, *options, code=1)


@pytest.fixture
def flow(site):
    return Flow(site.dsn)


@pytest.mark.long
async def test_a_member_that_dies_after_its_end_counts_once(flow):
    header = [flow.step("other", "wait"), flow.step("task", "die", "return", task=late)]
    await flow.send(chord(header, flow.step("next")), unfinished=1)
    assert (flow.given("task:died"), len(flow.given("task")), flow.given("next")) == (["SUCCESS"], 2, [])
    flow.let_go("other")
    await flow.settle()
    assert flow.given("next") == [[flow.id("other"), flow.id("task")]]
    assert await flow.states() == await flow.states("next") == ["SUCCESS", "SUCCEEDED"]


async def test_a_step_that_dies_after_its_end_has_not_ended(flow):
    await flow.send(flow.chain("die", "return"))
    assert flow.given("task:died") == ["SUCCESS"]
    assert (await flow.states(), flow.given("next")) == (["FAILURE", "NEEDS_REVIEW"], [])
    await flow.decide("retry")
    assert await flow.states() == ["SUCCESS", "NEEDS_REVIEW", "SUCCEEDED"]
    assert (await flow.states("next"), flow.given("next")) == (["SUCCESS", "SUCCEEDED"], [flow.id("task")])


@pytest.mark.parametrize(
    ("task", "then", "refunds"),
    [
        (late, "raise", ["ValueError"]),
        pytest.param(late, "return", [], marks=long),
        pytest.param(plain, "raise", ["WorkerLostError"], marks=long),
    ],
    ids=["fails again", "succeeds", "review"],
)
async def test_an_inline_errback_with_exactly_once_only_follows_the_failure_that_commits(flow, task, then, refunds):
    await flow.send(flow.step("task", "raise, die", then, task=task).on_error(ends.refund.s()))
    if task is plain:
        await flow.decide("retry")
    assert (flow.given("task:died"), len(flow.given("task"))) == (["FAILURE"], 2)
    rows = await sql(flow.dsn, "SELECT value FROM kept WHERE id = %s", flow.id("task"))
    assert [value for (value,) in rows] == refunds


async def test_a_review_that_is_resolved_as_succeeded_continues_its_chain(flow):
    await flow.send(flow.chain("die"))
    await flow.resolve("succeeded", "--result", '{"paid": 1.5}')
    assert flow.given("task:died") == ["SUCCESS"]
    assert (await flow.value(), flow.given("next")) == ({"paid": 1.5}, [{"paid": 1.5}])
    assert await flow.states() == await flow.states("next") == ["SUCCESS", "SUCCEEDED"]


async def test_the_retry_of_a_failed_member_runs_the_callback(flow):
    await flow.send(flow.chord("raise", "return"))
    assert (await flow.states(), await flow.states("next")) == (["FAILURE", "FAILED"], ["FAILURE"])
    await flow.decide("retry")
    assert flow.given("next") == [[flow.id("other"), flow.id("task")]]
    assert (await flow.states("next"), len(flow.given("errback"))) == (["SUCCESS", "SUCCEEDED"], 1)


@long
@pytest.mark.parametrize(("options", "value"), [((), None), (("--result", '"décidé"'), "décidé")])
async def test_a_resolved_member_gives_its_value_to_the_callback_and_to_its_result_function(flow, options, value):
    await flow.send(flow.chord("die", task=watched))
    await flow.resolve("succeeded", *options)
    assert (await flow.states(), await flow.value()) == (["SUCCESS", "SUCCEEDED"], value)
    assert flow.given("next") == [[flow.id("other"), value]]
    assert await sql(flow.dsn, "SELECT value FROM kept WHERE id = %s", flow.id("task")) == [(value,)]


@long
@pytest.mark.parametrize(
    ("decision", "states"),
    [
        (["failed"], ["FAILURE", "FAILED"]),
        (["cancelled"], ["REVOKED", "CANCELLED"]),
        (["cancelled", "--error-code", "EXPIRED"], ["REVOKED", "CANCELLED"]),
    ],
)
async def test_a_review_that_is_resolved_otherwise_can_still_be_retried(flow, decision, states):
    await flow.send(flow.chord("die", "return"))
    await flow.resolve(*decision)
    assert (await flow.states(), flow.given("next")) == (states, [])
    await flow.decide("retry")
    assert await flow.states() == ["SUCCESS", states[1], "SUCCEEDED"]
    assert (len(flow.given("next")), len(flow.given("errback"))) == (1, 1)


@long
@pytest.mark.parametrize(
    ("canvas", "outcome"), [("chain", "succeeded"), ("chord", "succeeded"), ("chain", "failed"), ("chain", "cancelled")]
)
async def test_a_decision_after_a_successful_retry_changes_nothing(flow, canvas, outcome):
    await flow.send(getattr(flow, canvas)("die", "return"))
    await flow.decide("retry")
    await (flow.be_refused_a_success() if outcome == "succeeded" else flow.resolve(outcome))
    assert (await flow.value(), len(flow.given("next"))) == (flow.id("task"), 1)
    assert await flow.states("next") == ["SUCCESS", "SUCCEEDED"]


@long
async def test_a_success_can_only_be_decided_once_the_retry_has_failed(flow):
    await flow.send(flow.chain("die", "wait, raise"))
    await flow.decide("retry", unfinished=1)
    await flow.be_refused_a_success()
    flow.let_go("task")
    await flow.settle()
    await flow.resolve("succeeded", "--result", "7")
    assert ((await flow.states())[0], flow.given("next")) == ("SUCCESS", [7])
    assert await flow.states("next") == ["SUCCESS", "SUCCEEDED"]


@long
@pytest.mark.parametrize("is_link", [False, True])
async def test_a_following_chord_runs_once_after_a_retry_and_a_decision(flow, is_link):
    first = flow.step("task", "die", "return")
    following = chord([plain.s(word=flow.id("member")) for _ in range(2)], plain.s(word=flow.id("next")))
    await flow.send(first.set(link=following) if is_link else first | following)
    await flow.decide("retry")
    joins = await sql(flow.dsn, "SELECT join_id, state FROM receiver_joins")
    await flow.be_refused_a_success()
    await flow.resolve("failed")
    assert (len(flow.given("member")), len(flow.given("next"))) == (2, 1)
    assert set(await sql(flow.dsn, "SELECT join_id, state FROM receiver_joins")) == set(joins)


@long
@pytest.mark.parametrize("is_first_of_chain", [False, True])
async def test_a_member_that_is_cancelled_while_it_waits_fails_its_chord(flow, is_first_of_chain):
    member = flow.step("task", countdown=3600)
    member = member | flow.step("last") if is_first_of_chain else member
    await flow.send(chord([flow.step("other"), member], flow.step("next")), unfinished=1)
    await eventually(flow.history)
    await flow.decide("cancel")
    assert (await flow.states(), await flow.states("next")) == (["REVOKED", "CANCELLED"], ["FAILURE"])
    await flow.decide("retry")
    assert (await flow.states("next"), len(flow.given("next"))) == (["SUCCESS", "SUCCEEDED"], 1)


@long
@pytest.mark.parametrize("canvas", ["chain", "chord"])
@pytest.mark.parametrize("act", ["retry", "replace"])
async def test_a_successor_goes_on_after_an_attempt_with_an_unknown_effect(flow, canvas, act):
    await flow.send(getattr(flow, canvas)("die", act, "return", task=late))
    assert flow.given("task:died") == ["SUCCESS"]
    assert await flow.states() == ["SUCCESS", "SUCCEEDED", "SUCCEEDED"]
    assert (len(flow.given("next")), flow.given("errback")) == (1, [])


@long
@pytest.mark.parametrize("canvas", ["chain", "chord"])
async def test_an_exception_after_an_attempt_with_an_unknown_effect_reaches_celery(flow, canvas):
    await flow.send(getattr(flow, canvas)("die", "raise", task=late))
    assert (await flow.states(), type(await flow.value())) == (["FAILURE", "NEEDS_REVIEW"], ValueError)
    assert (flow.given("next"), len(flow.given("errback"))) == ([], 1)
    await flow.resolve("succeeded")
    assert await flow.states() == await flow.states("next") == ["SUCCESS", "SUCCEEDED"]


@long
@pytest.mark.parametrize(
    ("act", "limit", "error"),
    [
        ("wait", "time_limit", "TimeLimitExceeded"),
        ("wait", "soft_time_limit", "SoftTimeLimitExceeded"),
        ("wait in a hook", "time_limit", "TimeLimitExceeded"),
    ],
)
async def test_a_time_limit_leaves_only_a_failure(flow, act, limit, error):
    await flow.send(flow.chain(act, **{limit: 3}))
    assert flow.given("task:waits")
    assert (await flow.states(), type(await flow.value()).__name__) == (["FAILURE", "FAILED"], error)
    assert (flow.given("next"), len(flow.given("errback"))) == ([], 1)


@long
async def test_a_soft_time_limit_in_a_hook_leaves_one_end(flow):
    """Celery's versions differ in whether an exception of a hook fails its task."""
    await flow.send(flow.chain("wait in a hook", soft_time_limit=3))
    assert flow.given("task:waits")
    end = (await flow.states(), len(flow.given("next")), len(flow.given("errback")))
    assert end in [(["SUCCESS", "SUCCEEDED"], 1, 0), (["FAILURE", "FAILED"], 0, 1)]


@long
@pytest.mark.parametrize("act", ["wait", "wait in a hook"])
async def test_a_terminated_member_fails_its_chord(flow, act):
    await flow.send(flow.chord(act, "return"), unfinished=1)
    await flow.until_noted("task:waits")
    await to_thread(ends.app.control.revoke, flow.id("task"), terminate=True)
    await flow.settle()
    assert (await flow.states(), await flow.states("next")) == (["REVOKED", "CANCELLED"], ["FAILURE"])
    assert (flow.given("next"), len(flow.given("errback"))) == ([], 1)


@long
async def test_a_member_with_exactly_once_fails_its_chord_until_it_is_retried(flow):
    await flow.send(flow.chord("raise", "return", task=once))
    assert (type(await flow.value()), await flow.states("next")) == (ValueError, ["FAILURE"])
    assert (flow.given("next"), len(flow.given("errback"))) == ([], 1)
    await flow.decide("retry")
    assert await flow.states() == ["SUCCESS", "FAILED", "SUCCEEDED"]
    assert (flow.given("next"), len(flow.given("errback"))) == ([[flow.id("other"), flow.id("task")]], 1)


@long
async def test_a_run_that_was_given_up_cannot_change_the_state(flow):
    await flow.send(flow.chain("wait, update"), unfinished=1)
    await flow.until_noted("task:waits")
    # The worker learns of it only at its next renewal, as one that was frozen does.
    ((task_id, _),) = await flow.history()
    await sql(flow.dsn, "UPDATE orbit_attempts SET lease_until = leased_at WHERE task_id = %s", task_id)
    await flow.settle()
    flow.let_go("task")
    await flow.until_noted("task:updated")
    assert (await flow.states(), flow.given("next")) == (["FAILURE", "NEEDS_REVIEW"], [])


@long
async def test_the_progress_of_a_retry_replaces_the_failure(flow):
    await flow.send(flow.chain("raise", "update, wait"))
    await flow.decide("retry", unfinished=1)
    await flow.until_noted("task:waits")
    assert await flow.states() == ["PROGRESS", "FAILED", "RUNNING"]
    flow.let_go("task")
    await flow.settle()


@long
@pytest.mark.parametrize("is_forgotten", [False, True])
async def test_a_member_whose_id_has_succeeded_before_can_fail_its_chord(flow, is_forgotten):
    await flow.send(flow.step("task"))
    if is_forgotten:
        await to_thread(ends.app.AsyncResult(flow.id("task")).forget)
    await flow.send(flow.chord("return", "die"))
    assert flow.given("task:died") == ["SUCCESS"]
    assert await flow.states("next") == ["FAILURE"]
    assert (await flow.states())[0] == ("FAILURE" if is_forgotten else "SUCCESS")  # as with Redis
