"""What the checks of blocked rows find, and what follows from a person's repair of a member."""
# ruff: noqa: F811 - fixtures

from functools import partial

import pytest

from orbit.mysql.errors import NotCommitted
from orbit.protocol.json.values import new_id
from receiver.core.handler.call import Handler
from receiver.core.inbox.outcome import Outcome
from receiver.core.inbox.queue import InboxQueue
from receiver.core.inbox.unchecked import UncheckedStore
from receiver.core.quarantine.refusal import RefusedEvent
from receiver.core.quarantine.retry import retry_in_queue
from receiver.core.quarantine.rows import Quarantine
from receiver.core.repair.discards import discard_events
from receiver.core.settings import DEFAULT_NAME
from receiver.testing import make_event, run_tasks, submitted
from receiver.testing.results import QUEUE_ID
from tests.support.receiver.fixtures.joins import HELD, RELEASED, WAITS, app, flows, step, task  # noqa: F401
from tests.support.wire.hand_backs import hand_back

pytestmark = [pytest.mark.older_mysql, pytest.mark.oceanbase]

SCOPE = {"consumer_name": DEFAULT_NAME, "queue_id": QUEUE_ID}


async def set_state(flows, key, state):
    await flows.sql("UPDATE receiver_outbox SET state = %s WHERE operation_key = %s", state, key)


@pytest.mark.parametrize("is_joined", [True, False], ids=["after the join", "before the join"])
@pytest.mark.parametrize("state", ["FAILED", "CANCELLED", "NEEDS_REVIEW"])
async def test_any_other_end_holds_until_a_retry_succeeds(flows, state, is_joined):
    await (flows.joined if is_joined else flows.commit)(
        task("a"), task("last", "a"), task("tidy", "a", after_any_end=True)
    )
    first = await flows.end("a", state)
    if not is_joined:
        await flows.check()
    assert [await flows.state(key) for key in ("last", "tidy")] == [HELD, RELEASED]
    again = await flows.end("a", "FAILED", task_id=new_id(), retry_of=first.task_id)
    await flows.check()
    assert await flows.state("last") == HELD
    await flows.end("a", task_id=new_id(), retry_of=again.task_id)
    assert (await flows.state("last"), (await flows.result("a")).result) == (RELEASED, "a")
    await flows.joined(task("late", "a"))
    assert await flows.state("late") == RELEASED


async def test_a_member_that_the_outbox_refuses_holds_and_another_tasks_result_does_not_count(flows):
    await flows.joined(task("a"), task("last", "a"))
    await set_state(flows, "a", "refused")
    await flows.end("a", task_id=new_id())  # Orbit has the key with other content
    await flows.check()
    assert await flows.state("last") == HELD
    await set_state(flows, "a", "waiting")
    await flows.check()
    assert await flows.state("last") == WAITS


async def test_a_missing_member_holds_even_if_any_end_will_do(flows):
    await flows.commit(task("a"), task("last", "a", after_any_end=True))
    await flows.sql("DELETE FROM receiver_outbox WHERE operation_key = 'a'")
    await flows.check()
    assert await flows.state("last") == HELD
    await flows.commit(task("a"))
    await flows.end("a")
    assert await flows.state("last") == RELEASED


async def test_a_key_that_is_used_again_after_a_discard_waits_for_its_new_members(flows):
    await flows.joined(task("a"), task("b"), task("c"), task("last", "a", "b"))
    await flows.end("a")
    await set_state(flows, "last", "discarded")
    await flows.commit(task("last", "a", "c"))
    await flows.end("b")
    assert (await flows.state("last"))[0] == "blocked"
    await flows.check()
    assert await flows.state("last") == WAITS
    await flows.end("c")
    assert await flows.state("last") == RELEASED


async def test_the_same_key_twice_is_one_task_with_its_first_members(flows):
    await flows.commit(task("a"), task("b"), task("last", "a"), task("last", "b"), task("last"))
    await flows.joined()
    await flows.commit(task("last", "b"))
    await flows.end("a")
    await flows.commit(task("last", "b"))
    assert await flows.state("last") == RELEASED


async def test_a_task_is_new_when_it_is_released_so_it_is_neither_late_nor_too_old(flows):
    await flows.joined(task("a"), task("last", "a", timeout_s=5))
    await flows.sql("UPDATE receiver_outbox SET created_at = created_at - INTERVAL 100 DAY")
    await flows.end("a")
    new = "SELECT operation_key FROM receiver_outbox WHERE created_at > UTC_TIMESTAMP() - INTERVAL 1 HOUR"
    assert await flows.sql(new) == [{"operation_key": "last"}]
    assert (await submitted(dsn=flows.database.dsns.run.render()))[-1].task.task_timeout_ms == 5000


async def test_a_cancellation_is_noticed_although_no_check_is_due(flows):
    await flows.joined(task("a"), task("last", "a"), task("other", "a"))
    await flows.commit(partial(step.cancel, "last"))
    assert await flows.checks().check_due() == 0
    assert [await flows.state(key) for key in ("last", "other")] == [("waiting", "closed"), WAITS]


@pytest.mark.not_on_oceanbase
@pytest.mark.parametrize(
    "damage",
    ["request = CONCAT(request, 'x')", """request = REPLACE(request, '["a"]', '[]')""", "request_bytes = 999999"],
)
async def test_an_edited_row_keeps_no_other_from_its_check(flows, damage):
    await flows.commit(task("a"), task("edited", "a"), task("last", "a"))
    await flows.sql(f"UPDATE receiver_outbox SET {damage} WHERE operation_key = 'edited'")
    await flows.check()
    assert await flows.state("last") == WAITS
    assert (await flows.state("edited"))[0] == ("blocked" if "bytes" in damage else "refused")


async def test_a_check_that_fails_for_one_row_leaves_the_others_their_turn(flows):
    await flows.commit(task("a"), *(task(key, "a") for key in ("first", "poison", "third")))
    await flows.sql("ALTER TABLE receiver_members ADD CONSTRAINT poison CHECK (join_id NOT LIKE '%poison%')")
    with pytest.raises(NotCommitted):
        await flows.check()
    assert [await flows.state(key) for key in ("first", "poison", "third")] == [WAITS, ("blocked", None), WAITS]


async def test_the_checks_of_an_old_task_only_back_off_once_it_has_its_join(flows):
    await flows.joined(task("a"), task("joined", "a"))
    await flows.commit(task("new", "a"))
    await flows.sql("UPDATE receiver_outbox SET created_at = created_at - INTERVAL 1 HOUR")  # as after a restore
    await flows.check()
    due_soon = await flows.sql(
        "SELECT operation_key FROM receiver_outbox"
        " WHERE state = 'blocked' AND due_at < UTC_TIMESTAMP() + INTERVAL 1 MINUTE"
    )
    assert due_soon == [{"operation_key": "new"}]


async def refuse(flows, event):
    quarantine, delivery_id = Quarantine(flows.lane(), **SCOPE), new_id()
    await quarantine.keep(RefusedEvent.from_error(delivery_id, event, Outcome.HANDLER_FAILED, Exception()))
    return quarantine, delivery_id


async def test_a_discarded_result_is_an_end_without_success_until_it_is_stored(flows):
    await flows.joined(task("a"), task("last", "a"), task("tidy", "a", after_any_end=True))
    quarantine, delivery_id = await refuse(flows, await flows.event("a"))
    await discard_events(quarantine, delivery_id)
    await flows.commit(task("late", "a"))
    await flows.checks().check_due()
    assert [await flows.state(key) for key in ("last", "tidy", "late")] == [HELD, RELEASED, HELD]
    async with InboxQueue(UncheckedStore(flows.lane(), **SCOPE, on_result=Handler(app))) as queue:
        await retry_in_queue(queue, quarantine, delivery_id)
    assert [await flows.state(key) for key in ("last", "late")] == [RELEASED, RELEASED]


async def resubmit(flows, **members):
    """Store a result of `a` with which an earlier release has handed it back."""
    task_id = await flows.submit("a")
    result = hand_back(task_id, "v1 v1", "value")
    event = make_event(result, task_id=task_id, key="a", handler=step.name, **members)
    await flows.store(event, handler=app)
    await flows.check()


async def test_a_resubmitted_member_is_its_new_task(flows):
    await flows.joined(task("a"), task("last", "a"))
    await resubmit(flows)
    assert (await flows.state("last"), (await flows.result("a")).state) == (WAITS, "PENDING")
    events = await run_tasks(app, dsn=flows.database.dsns.run.render())
    assert (len(events), events[-1].key, (await flows.result("a")).result) == (2, "last", "value")


async def test_a_resubmitted_member_that_fails_holds_also_a_later_task(flows):
    await flows.joined(task("a"), task("last", "a"))
    await resubmit(flows)
    new = (await submitted(dsn=flows.database.dsns.run.render()))[-1]
    await flows.end(new.key, "FAILED", labels=new.task.labels)
    await flows.joined(task("late", "a"))
    assert [await flows.state(key) for key in ("last", "late")] == [HELD, HELD]


async def test_a_resubmitted_member_that_cannot_be_followed_holds(flows):
    await flows.joined(task("a"), task("last", "a"))
    await resubmit(flows, labels={f"label{number}": "" for number in range(8)})
    assert await flows.state("last") == HELD
