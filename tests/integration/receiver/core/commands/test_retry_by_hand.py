"""What `receiver quarantine retry` leaves alone, how it stores many results, and how long it waits for the handler."""

import asyncio
import os
import signal
from datetime import UTC, datetime, timedelta

import pytest

from orbit.protocol.json.values import format_time
from receiver.core.inbox.store import STORE_TIMEOUT_S
from tests.support.receiver.handlers import failing_handler
from tests.support.wire.events import an_id

LOG = "CREATE TABLE log (position INT AUTO_INCREMENT PRIMARY KEY, number INT NOT NULL)"


async def slow(transaction, event):
    await failing_handler.on_result(transaction, event)
    await asyncio.sleep(float(os.environ["SLOW_S"]))  # the handler's work, during which its session is idle


async def writes_log(transaction, event):
    await transaction.execute("INSERT INTO log (number) VALUES (:number)", {"number": int(event.key)})


async def reads_log(transaction, event):
    await transaction.fetch("SELECT COUNT(*) FROM log")
    await writes_log(transaction, event)


async def many_refused(history, keys):
    """Return the deliveries of results with these keys, the oldest first."""
    await history.sql(LOG)
    delivery_ids = [an_id(number, kind="d") for number in range(1, len(keys) + 1)]
    for number, (key, delivery_id) in enumerate(zip(keys, delivery_ids, strict=True), 1):
        occurred_at = format_time(datetime(2030, 1, 1, tzinfo=UTC) + timedelta(seconds=number / 4))
        await history.refuse(history.forgotten(number, key=key, occurred_at=occurred_at), delivery_id)
    return delivery_ids


async def logged(history):
    return [row["number"] for row in await history.sql("SELECT number FROM log ORDER BY position")]


async def refused(history):
    await history.with_handler()
    event = await history.result("PENDING")
    await history.refuse(event, delivery_id := (await history.delivery_of(event))["delivery_id"])
    return event, delivery_id


async def test_all_skips_what_the_handler_has_probably_had(history):
    event, delivery_id = await refused(history)
    await history.note_prune()

    answer = await history.run("quarantine retry --all")
    assert (answer.code, "outcome=skipped" in answer.out, await history.orders()) == (1, True, {})

    answer = await history.run(f"quarantine retry {delivery_id}")
    assert (answer.code, await history.orders()) == (0, {event.task_id: 1})


@pytest.mark.long
@pytest.mark.parametrize(("handler", "shares"), [("writes_log", True), ("reads_log", False)])
async def test_many_results_are_stored_in_order_around_one_that_still_fails(history, handler, shares):
    numbers = [number for number in range(150) if number != 100]
    keys = [str(number) if number in numbers else "bad" for number in range(150)]
    delivery_ids = await many_refused(history, keys)

    answer = await history.run("quarantine retry --all --json", RECEIVER_HANDLER=f"{__name__}:{handler}")

    outcomes = ["applied" if number in numbers else "handler_failed" for number in range(150)]
    printed = [(line["delivery_id"], line["key"], line["outcome"]) for line in answer.objects]
    assert (answer.code, printed) == (1, list(zip(delivery_ids, keys, outcomes, strict=True)))
    assert await logged(history) == numbers
    (inserts,) = await history.sql("SELECT COUNT(DISTINCT accepted_at) AS count FROM receiver_inbox")
    assert (inserts["count"] < len(numbers)) == shares
    (failure,) = await history.sql("SELECT delivery_id, detail FROM receiver_failures WHERE detail <> ''")
    assert (failure["delivery_id"], "ValueError" in failure["detail"]) == (delivery_ids[100], True)


async def test_an_old_result_that_was_refused_last_is_stored_first(history):
    await many_refused(history, ["2", "3"])
    await history.refuse(history.forgotten(9, key="1", occurred_at="2030-01-01T00:00:00Z"), an_id(9, kind="d"))

    await history.run("quarantine retry --all", RECEIVER_HANDLER=f"{__name__}:writes_log")

    assert await logged(history) == [1, 2, 3]


async def test_all_counts_the_failed_results_that_have_no_copy(history):
    event, _ = await refused(history)
    assert (await history.run("quarantine retry --all")).said == []
    without_copy = await history.result("EXPIRED")

    (said,) = (await history.run("quarantine retry --all")).said

    assert (": 1." in said, await history.orders()) == (True, {event.task_id: 1})
    assert (await history.run(said.rpartition("run: receiver ")[2])).code == 0
    assert (await history.delivery_of(without_copy))["state"] == "PENDING"


async def stops_at_second(transaction, event):
    if await transaction.fetch("SELECT 1 FROM orders"):
        os.kill(os.getpid(), getattr(signal, os.environ["STOP_WITH"]))
        await asyncio.Future()
    await failing_handler.on_result(transaction, event)


@pytest.mark.long
@pytest.mark.parametrize("stop", ["SIGINT", "SIGTERM", "SIGKILL"])
async def test_orbit_learns_what_an_interrupted_run_has_stored(history, stop):
    first, _ = await refused(history)
    second = await history.result("PENDING")
    await history.refuse(second, (await history.delivery_of(second))["delivery_id"])

    async def states():
        return [(await history.delivery_of(event))["state"] for event in (first, second)]

    answer = await history.run("quarantine retry --all", RECEIVER_HANDLER=f"{__name__}:stops_at_second", STOP_WITH=stop)
    assert (answer.code, await history.orders()) == (-signal.SIGKILL if stop == "SIGKILL" else 130, {first.task_id: 1})
    assert await states() == ["PENDING" if stop == "SIGKILL" else "ACKED", "PENDING"]

    assert (await history.run("quarantine retry --all")).code == 0
    assert (await states(), await history.orders()) == (["ACKED"] * 2, {first.task_id: 1, second.task_id: 1})


async def test_a_discarded_or_unknown_result_keeps_its_place_among_named_ones(history):
    first, discarded, last = await many_refused(history, ["1", "2", "3"])
    await history.run(f"quarantine discard {discarded}")
    unknown = an_id(9, kind="d")

    command = f"quarantine retry {last} {discarded} {unknown} {first} {last} --json"
    answer = await history.run(command, RECEIVER_HANDLER=f"{__name__}:writes_log")

    outcomes = [line["outcome"] for line in answer.objects]
    assert (answer.code, outcomes) == (1, ["applied", "discarded", "unknown", "applied", "duplicate"])
    assert await logged(history) == [3, 1]


@pytest.mark.parametrize(("command", "is_replayed"), [("replay --missing", True), ("dismiss --missing", False)])
async def test_a_retry_waits_for_the_results_that_a_restore_has_lost(history, command, is_replayed):
    lost = await history.result("ACKED")
    event, delivery_id = await refused(history)

    answer = await history.run(f"quarantine retry {delivery_id}")
    assert (answer.code, await history.orders()) == (1, {})

    assert f"`receiver {command}`" in answer.said[0]
    assert (await history.run(command)).code == 0
    assert (await history.run(f"quarantine retry {delivery_id}")).code == 0
    assert await history.orders() == {event.task_id: 1} | ({lost.task_id: 1} if is_replayed else {})


async def test_a_lost_result_that_a_replay_has_refused_holds_up_no_retry(history):
    lost = await history.result("ACKED")
    await history.refuse(lost, (await history.delivery_of(lost))["delivery_id"])
    event, delivery_id = await refused(history)

    assert (await history.run(f"quarantine retry {delivery_id}")).code == 0
    assert await history.orders() == {event.task_id: 1}


@pytest.mark.long
@pytest.mark.parametrize("seconds", [STORE_TIMEOUT_S + 2, pytest.param(40, marks=pytest.mark.long)])
async def test_a_result_that_is_too_slow_for_a_delivery_is_stored(history, seconds):
    event, _ = await refused(history)

    answer = await history.run("quarantine retry --all", RECEIVER_HANDLER=f"{__name__}:slow", SLOW_S=str(seconds))

    assert (answer.code, await history.orders()) == (0, {event.task_id: 1})
