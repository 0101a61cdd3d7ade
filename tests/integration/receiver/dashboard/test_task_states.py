"""Results that fail, are cancelled or are missed, of tasks in each state in which a task can end."""
# ruff: noqa: F811 - the fixture is imported

import re
from datetime import UTC, datetime

import pytest

from orbit.mysql.pool import LanePool
from orbit.protocol.events.event import RESULT_EVENT_TYPES
from orbit.protocol.worker.attempt import Outcome
from orbit.sdk import OrbitClient
from receiver.core.records.state import advance_pruned_until
from receiver.dashboard import decisions
from tests.integration.receiver.core.commands.test_failures import shop  # noqa: F401
from tests.support.database.admin import named_rows
from tests.support.platform.reviews import Floor, report, resolve, retry, sweep_leases
from tests.support.processes.waiting import eventually
from tests.support.receiver.fixtures.dashboard import Desk
from tests.support.receiver.fixtures.process import subscribe

OUTCOMES = {"succeeded": Outcome.SUCCEEDED, "failed": Outcome.FAILED, "needs_review": Outcome.UNKNOWN}
NOTHING = "Nothing was changed"


def states(in_ci, without=()):
    all_states = [state for state in (*OUTCOMES, "cancelled") if state not in without]
    marked = [pytest.param(state, marks=() if state == in_ci else pytest.mark.long) for state in all_states]
    return pytest.mark.parametrize("state", marked)


class Office(Desk):
    """The dashboard of a shop, whose handler fails for the keys `order-…` and `other-…`."""

    def __init__(self, shop, node, lanes):
        super().__init__(shop.variables, lanes, shop.tables.dsns.admin, None)
        self.shop, self.node = shop, node

    async def end(self, key, state):
        """Return the id of a new task that has ended in this state."""
        api = self.shop.api
        if state == "cancelled":
            (task_id,) = await self.shop.results(key)
            return task_id
        task_id = (await api.submit(key)).json()["task"]["task_id"]
        async with Floor.open(self.node.base_url, api) as floor:
            attempt = (await floor.assigned(task_id)).attempt
            await floor.worker.start(attempt)
            await floor.worker.finish(report(attempt, OUTCOMES[state]))
        return task_id

    async def fail(self, state, *keys):
        """Return the ids of tasks whose results have failed, and wait for an hour."""
        task_ids = [await self.end(key, state) for key in keys]
        kept = "SELECT 1 FROM receiver_quarantine WHERE task_id IN %s"
        async with self.shop.receiver():
            await eventually(self.shop.deliveries, lambda rows: all(rows[task_id]["cause"] for task_id in task_ids))
            await eventually(lambda: self.shop.tables.sql(kept, task_ids), lambda rows: len(rows) == len(keys))
        waiting = "state = 'LEASED', spent = 2, lease_until = UTC_TIMESTAMP() + INTERVAL 1 HOUR"
        await self.shop.change(waiting, "state IN ('PENDING', 'LEASED')")
        return task_ids

    async def store(self, task_id):
        """Remove the cause, and run a receiver until it has stored this task's result."""
        await self.shop.tables.sql("DELETE FROM broken")
        async with self.shop.receiver():
            await eventually(self.shop.orders, lambda orders: task_id in orders)

    async def runs(self):
        query = "SELECT task_id FROM tasks WHERE queue_id = %s"
        return {row["task_id"] for row in await named_rows(self.shop.platform, query, self.shop.api.queue_id)}

    async def ask(self, task_id, button):
        return await self.open((await self.open(f"task?id={task_id}")).link(button))

    async def confirm(self, question, **fields):
        page = await self.open(question.action, question.form | fields)
        while "from" in page.form or "before" in page.form:  # the progress of a bulk change
            page = await self.open(page.action, page.form)
        return page


@pytest.fixture
async def office(shop, node):
    subscription_id = await subscribe(shop.api, event_types=sorted(RESULT_EVENT_TYPES))
    shop.variables["ORBIT_SUBSCRIPTION_ID"] = shop.narrow["ORBIT_SUBSCRIPTION_ID"] = subscription_id
    async with LanePool(shop.tables.dsns.admin, 2, name="office") as lanes:
        yield Office(shop, node, lanes)


def rows_in(page):
    return page.html.count('type="checkbox" name=')


@pytest.mark.long
@states(in_ci="cancelled")
async def test_the_retry_of_a_result_that_is_stored_meanwhile_runs_no_task(office, state):
    (task_id,) = await office.fail(state, "order-1")
    listed = await office.open("list")
    (ticked,) = re.findall('type="checkbox" name="(.*?)"', listed.html)
    questions = [
        await office.ask(task_id, "Retry"),
        await office.open("change", {"do": "retry", ticked: "on"}),
        await office.open((await office.open("./")).link("Retry text.normalize with KeyError")),
    ]
    assert all("Retry 1 result?" in question.text for question in questions)
    await office.store(task_id)
    for question in questions:
        assert NOTHING in (await office.confirm(question)).text
    assert "no longer waits for a person" in (await office.confirm(questions[0])).text
    assert (await office.runs(), await office.shop.orders()) == ({task_id}, {task_id: 1})


@pytest.mark.long
@pytest.mark.parametrize("is_counted", [True, pytest.param(False, marks=pytest.mark.long)])
async def test_a_bulk_cancel_leaves_a_result_alone_that_fails_after_the_question(office, monkeypatch, is_counted):
    first = await office.fail("succeeded", "order-1", "order-2")
    later = await office.end("order-3", "succeeded")
    with monkeypatch.context() as patch:
        if not is_counted:
            patch.setattr(decisions, "FOUND_MAX", 1)
            patch.setattr(decisions, "MAX_SEALED", 1)
        question = await office.open("change?do=cancel&all=on&state=failed&place=result")
    assert ("at least" in question.text) != is_counted
    await office.fail("succeeded", "order-4")
    await office.confirm(question)
    discarded = await office.shop.tables.sql("SELECT task_id FROM receiver_quarantine WHERE discarded_at IS NOT NULL")
    assert {row["task_id"] for row in discarded} == set(first)
    assert (await office.task(later)).status.state == "failed"


@states(in_ci=None)
async def test_a_retry_does_not_take_back_what_another_has_cancelled_meanwhile(office, state):
    (task_id,) = await office.fail(state, "order-1")
    question = await office.ask(task_id, "Retry")
    await office.confirm(await office.ask(task_id, "Cancel"))
    answer = await office.confirm(question)
    assert (answer.status, NOTHING in answer.text, "given up its result" in answer.text) == (409, True, True)
    assert await office.shop.tables.sql("SELECT 1 FROM receiver_retries WHERE pending") == []
    assert await office.runs() == {task_id}


@pytest.mark.long
@states(in_ci="failed")
async def test_a_cancelled_result_is_listed_by_its_cause_and_can_be_taken_back(office, state):
    wanted, unwanted = await office.fail(state, "order-1", "other-1")
    await office.press("change?do=cancel&all=on&state=failed&place=result")
    overview = await office.open("./")
    assert "Cancelled in the last day 2" in overview.text
    listed = await office.open(next(href for _, href in overview.links if "state=cancelled" in href))
    with_cause = await office.open(listed.link("KeyError"))
    assert (rows_in(listed), rows_in(with_cause)) == (2, 1)
    assert "Retry 1 result?" in (await office.ask(unwanted, "Retry")).text

    await office.press(with_cause.link("Retry all"))
    overview, status = await office.open("./"), await office.shop.status()
    assert [problem for problem in status["problems"] if "waits for a receiver" in problem]
    assert "waits for a receiver" in overview.text
    assert "no worker" not in overview.title.lower()

    await office.store(wanted)
    assert (await office.runs(), await office.shop.orders()) == ({wanted, unwanted}, {wanted: 1})
    assert "waits for a receiver" not in (await office.open("./")).text


@pytest.mark.long
@states(in_ci="failed", without=["succeeded"])
async def test_a_task_and_its_failed_result_each_have_their_count_list_and_button(office, state):
    (task_id,) = await office.fail(state, "order-1")
    overview = await office.open("./")
    lists = {href for label, href in overview.links if label == "1" and "cause=" in href}
    assert [rows_in(await office.open(href)) for href in lists] == [1] * (1 if state == "cancelled" else 2)
    titles = [(await office.open(href)).title for label, href in overview.links if label.startswith("Retry")]
    assert titles == ["Retry results", "Retry tasks"][: len(lists)]

    questions = [await office.open(f"change?do=retry&all=on&state={state}&place=orbit")]
    questions.append(await office.ask(task_id, "Run the task again"))
    assert all("Retry 1 task?" in question.text for question in questions)
    assert "1 task was retried" in (await office.confirm(questions[0])).text
    assert "retried already" in (await office.confirm(questions[1])).text
    assert len(await office.runs()) == 2
    assert await office.shop.tables.sql("SELECT 1 FROM receiver_retries WHERE pending") == []


@states(in_ci="succeeded")
async def test_a_result_that_a_closing_has_missed_says_how_to_fetch_it(office, state):
    shop = office.shop
    del shop.variables["ORBIT_SUBSCRIPTION_ID"]
    shop.variables["RECEIVER_NAME"] = "billing"
    assert (await shop.run("init --subscribe", shop.variables | as_admin(shop))).code == 0
    async with OrbitClient(office.settings.url, office.settings.credentials) as client:
        subscriptions = (await client.list_subscriptions()).subscriptions
        subscription_id = subscriptions[-1].subscription_id
        desk = Desk(shop.variables | {"ORBIT_SUBSCRIPTION_ID": subscription_id}, office.lanes, office.dsn, None)
        task_id = await office.end("paid-1", state)
        await client.close_subscription(subscription_id)
    page = await eventually(lambda: desk.open(f"task?id={task_id}"), lambda page: "was missed" in page.text)
    status = (await desk.task(task_id)).status
    assert (status.state, status.cause == "unknown", "given up" in page.text) == (state, False, False)
    assert "was missed" in (await desk.open(f"list?state={state}")).text

    for command in re.findall(r"receiver (init --subscribe|replay --task \w{32})", page.text):
        answer = await shop.run(command, shop.variables | as_admin(shop))
        assert answer.code == 0, answer
    assert await shop.orders() == {task_id: 1}
    assert "was missed" not in (await desk.open(f"task?id={task_id}")).text


def as_admin(shop):
    return {"ORBIT_RECEIVER_DSN": shop.tables.dsns.admin.render()}


@states(in_ci="needs_review", without=["succeeded"])
async def test_a_second_retry_is_refused_and_shows_the_first(office, state):
    task_id = await office.end("paid-1", state)
    questions = [await office.ask(task_id, button) for button in ("Retry", "Resolve")[: 1 + (state == "needs_review")]]
    first = (await retry(office.shop.api, task_id)).json()["task"]["task_id"]
    for question in questions:
        answer = await office.confirm(question, outcome="succeeded")
        assert (answer.status, NOTHING in answer.text, "retried already" in answer.text) == (409, True, True)
        assert answer.link("text.normalize").endswith(first)
    assert await office.runs() == {task_id, first}


@pytest.mark.parametrize("selection", ["run:{}=on", pytest.param("all=on&state=failed", marks=pytest.mark.long)])
async def test_a_retry_that_orbit_refuses_has_its_reason(office, monkeypatch, selection):
    task_id = await office.end("paid-1", "failed")
    question = await office.open(f"change?do=retry&{selection.format(task_id)}")
    retry_task, others = OrbitClient.retry_task, []

    async def after_another(*arguments):
        others.append((await retry(office.shop.api, task_id)).json()["task"]["task_id"])
        return await retry_task(*arguments)

    monkeypatch.setattr(OrbitClient, "retry_task", after_another)
    answer = await office.confirm(question)
    assert (answer.status, "Orbit has refused" in answer.text, others[0] in answer.text) == (409, True, True)
    assert await office.runs() == {task_id, *others}


async def test_only_the_retry_of_one_result_stores_what_the_handler_has_probably_had(office):
    (task_id,) = await office.fail("succeeded", "order-1")
    retry_all = "change?do=retry&all=on&state=failed"
    earlier = [await office.open(retry_all), await office.ask(task_id, "Retry")]
    until = datetime(2100, 1, 1, tzinfo=UTC)
    await office.lanes.run(lambda tx: advance_pruned_until(tx, office.settings.scope, until), budget_s=30)
    for question in earlier:
        assert "probably had it" in (await office.confirm(question)).text
    question = await office.open(retry_all)
    assert ("leaves out 1 result" in question.text, question.form) == (True, {})
    assert await office.shop.tables.sql("SELECT 1 FROM receiver_retries WHERE pending") == []

    question = await office.ask(task_id, "Retry")
    assert "probably had this result" in question.text
    await office.confirm(question)
    assert await office.shop.tables.sql("SELECT 1 FROM receiver_retries WHERE pending")


async def test_a_review_that_another_has_decided_is_not_retried(office):
    task_id = await office.end("paid-1", "needs_review")
    question = await office.ask(task_id, "Retry")
    assert (await resolve(office.shop.api, task_id, "CANCELLED")).is_success
    assert NOTHING in (await office.confirm(question)).text
    assert await office.runs() == {task_id}


async def test_a_success_that_is_reported_after_the_question_stops_the_retry(office):
    async with Floor.open(office.node.base_url, office.shop.api) as floor:
        attempt = (await floor.running()).attempt
        expire = "UPDATE attempts SET lease_until = leased_at WHERE attempt_id = %s"
        await named_rows(office.shop.platform, expire, attempt.attempt_id)
        await sweep_leases(office.node)
        question = await office.ask(attempt.task_id, "Retry")
        await floor.worker.finish(report(attempt))
    assert "has reported a success" in (await office.confirm(question)).text
    assert await office.runs() == {attempt.task_id}
    assert "1 task was retried" in (await office.confirm(await office.ask(attempt.task_id, "Retry"))).text


async def test_the_unchanged_tasks_of_a_selection_are_changed(office):
    first, second = [await office.end(key, "cancelled") for key in ("paid-1", "paid-2")]
    question = await office.open("change", {"do": "retry", f"run:{first}": "on", f"run:{second}": "on"})
    await retry(office.shop.api, first)
    answer = await office.confirm(question)
    assert (answer.status, "1 task was left alone" in answer.text, len(await office.runs())) == (200, True, 4)
