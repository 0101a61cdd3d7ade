"""What `receiver quarantine retry` leaves alone, and how long it waits for the handler."""

import asyncio
import os

import pytest

from receiver.core.inbox.store import STORE_TIMEOUT_S
from tests.support.receiver.handlers import failing_handler


async def slow(transaction, event):
    await failing_handler.on_result(transaction, event)
    await asyncio.sleep(float(os.environ["SLOW_S"]))  # the handler's work, during which its session is idle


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


@pytest.mark.parametrize("seconds", [STORE_TIMEOUT_S + 2, pytest.param(40, marks=pytest.mark.long)])
async def test_a_result_that_is_too_slow_for_a_delivery_is_stored(history, seconds):
    event, _ = await refused(history)

    answer = await history.run("quarantine retry --all", RECEIVER_HANDLER=f"{__name__}:slow", SLOW_S=str(seconds))

    assert (answer.code, await history.orders()) == (0, {event.task_id: 1})
