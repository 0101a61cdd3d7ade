"""A Router passes each result to the function of its type, alone or in a list."""

import asyncio
from contextlib import aclosing

import pytest

from orbit.runtime import lease_clock
from receiver import Router
from receiver.core.inbox.decision import Acknowledge
from receiver.core.inbox.entry import Entry
from receiver.core.inbox.outcome import HandlerFailed
from tests.support.processes.waiting import DEADLINE_S
from tests.support.receiver.fixtures.notes_table import add, apply, apply_together, event_of, notes

pytestmark = [pytest.mark.usefixtures("lane"), pytest.mark.lowest]


async def test_results_go_to_the_function_of_their_type_and_state(receiver, lane):
    results = Router()
    results.ignore("audit")

    @results.on("charge", state="SUCCEEDED")
    def paid(tx, event):
        tx.execute(add(f"paid {event.key}"))

    @results.on("charge", "refund", state=["FAILED", "NEEDS_REVIEW"])
    async def failed(tx, event):
        await tx.execute(add(f"failed {event.key}"))

    kinds = [("charge", "succeeded"), ("refund", "failed"), ("charge", "cancelled"), ("audit", "failed")]
    kinds += [("unknown", "succeeded"), (None, "succeeded")]
    events = [event_of(n, key=str(n), handler=name, event_type=f"task.{end}") for n, (name, end) in enumerate(kinds)]
    outcomes = await apply_together(receiver, results, events)
    assert [isinstance(one, HandlerFailed) for one in outcomes] == [False] * 4 + [True] * 2
    assert outcomes[4].signature.startswith(f"NoRoute(unknown) at {__file__}:")
    assert await notes(receiver) == {"paid 0", "failed 1"}

    results.on("*")(paid)
    assert [one.duplicate for one in await apply_together(receiver, results, events)] == [True] * 4 + [False] * 2
    assert await notes(receiver) == {"paid 0", "failed 1", "paid 4", "paid 5"}


async def test_a_project_in_a_folder_named_like_a_library_keeps_its_line(receiver, lane):
    file, module = "/srv/sqlalchemy/shop.py", {"__name__": "shop"}
    exec(compile("def paid(tx, event):\n    pass\n    raise KeyError", file, "exec"), module)
    results = Router()
    results.on("charge")(module["paid"])
    (failed,) = await apply_together(receiver, results, [event_of(1, handler="charge")])
    assert failed.line == f"{file}:3"


async def test_routes_that_could_hide_or_double_a_function_are_refused():
    def function(transaction, event):
        pass

    results = Router()
    results.on("charge", state="FAILED")(function)
    for error, mistake in (
        (ValueError, lambda: results.on("charge")(function)),
        (ValueError, lambda: results.ignore("charge")),
        (ValueError, lambda: results.on("refund", state="succeeded")),
        (TypeError, lambda: results.on(function)),
        (TypeError, results.ignore),
        (TypeError, lambda: results.on("refund")(lambda event: None)),
    ):
        with pytest.raises(error):
            mistake()
    results.on("charge", state="SUCCEEDED")(function)  # a refusal has added nothing


async def decisions(queue, events):
    """Return the decision for each key, as for deliveries."""
    entries = [Entry(event=one, deadline=lease_clock.now() + 3600, attempt=1, epoch=1) for one in events]
    async with aclosing(queue.put(entries)) as decided:
        return {one.event.key: decision async for decision, those in decided for one in those}


def batches(lists, before=lambda keys: None):
    results = Router()

    @results.on("count", batch=True)
    def counted(tx, events):
        lists.append(keys := [one.key for one in events])
        tx.execute("INSERT INTO notes VALUES (:key)", [{"key": key} for key in keys])
        before(keys)

    return results


def counts(number):
    return [event_of(n, key=str(n), handler="count") for n in range(number)]


async def test_a_batch_gets_the_new_events_of_a_group_and_one_event_does_not_wait(receiver, lane):
    lists = []
    await apply(lane, batches(lists), 7, key="7", handler="count")
    assert lists == [["7"]]
    await decisions(receiver.queue(batches(lists), dsn=receiver.dsns.admin), counts(600))
    assert await notes(receiver) == {str(n) for n in range(600)}
    assert sum("7" in one for one in lists) == 1
    assert len(lists) < 100


async def test_a_failing_batch_is_halved_and_only_the_failing_events_use_an_attempt(receiver):
    bad, lists = {"5", "90"}, []

    def check(keys):
        if bad & set(keys):
            raise LookupError

    decided = await decisions(receiver.queue(batches(lists, check), dsn=receiver.dsns.admin), counts(200))
    assert {key for key, one in decided.items() if not isinstance(one, Acknowledge)} == bad
    assert all(decided[key].uses_attempt and [key] in lists for key in bad)
    assert await notes(receiver) == decided.keys() - bad
    assert sum(bool(bad & set(one)) for one in lists) <= 2 * 9


async def test_a_locked_row_does_not_keep_the_rest_of_a_batch_from_being_stored(receiver, lane):
    locked, release = asyncio.Event(), asyncio.Event()

    async def hold(transaction):
        await transaction.execute(add("1"))
        locked.set()
        await release.wait()

    holding = asyncio.create_task(lane.read(hold, budget_s=100))
    await locked.wait()
    queue, waiting = receiver.queue(batches([]), dsn=receiver.dsns.admin), counts(4)
    # An event that shared a call with the locked one may be released too. Orbit then delivers it again.
    async with asyncio.timeout(DEADLINE_S):
        while len(waiting) > 1:
            decided = await decisions(queue, waiting)
            waiting = [one for one in waiting if not isinstance(decided[one.key], Acknowledge)]
            assert not any(decided[one.key].uses_attempt for one in waiting)
    release.set()
    await holding
    assert [one.key for one in waiting] == ["1"]
    assert await notes(receiver) == {"0", "2", "3"}


async def test_results_of_an_unknown_type_use_no_attempt_and_do_not_split_the_batch_of_others(receiver):
    lists = []
    events = [event_of(n, key=str(n), handler="newer" if n % 2 else "count") for n in range(8)]
    decided = await decisions(receiver.queue(batches(lists), dsn=receiver.dsns.admin), events)
    assert [sorted(one) for one in lists] == [["0", "2", "4", "6"]]
    assert {(decided[key].uses_attempt, decided[key].delay_s) for key in "1357"} == {(False, 1)}


async def test_a_result_of_an_unknown_type_is_acknowledged_if_another_receiver_has_stored_it(receiver):
    await decisions(receiver.queue(batches([]), dsn=receiver.dsns.admin), counts(1))
    decided = await decisions(receiver.queue(Router(), dsn=receiver.dsns.admin), counts(1))
    assert decided["0"].applied.duplicate
