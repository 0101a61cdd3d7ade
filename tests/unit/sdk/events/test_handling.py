"""The tasks of the handlers, where no connection is needed to show it."""

from __future__ import annotations

import asyncio
import functools
import gc
import time
from collections.abc import AsyncIterator, Iterator
from typing import Any, Never
from unittest.mock import AsyncMock

import pytest

from orbit.protocol.events.event import Event
from orbit.protocol.events.frames import Proof
from orbit.runtime import lease_clock
from orbit.sdk import (
    Credentials,
    Delivery,
    EventConsumer,
    InvalidConfiguration,
    OrbitClient,
    Secret,
    Unavailable,
)
from orbit.sdk.events.book import Lease, LeaseTable
from orbit.sdk.events.handling import Dispatcher
from orbit.sdk.session.changes import Changes
from tests.support.suspension import suspend

EVENT = Event.parse(
    b'{"event_id":"00000000000000000000000000000001","event_type":"task.cancelled","occurred_at":"2026-11-30T08:00:00Z",'
    b'"queue_id":"00000000000000000000000000000002","state":"CANCELLED","task_id":"00000000000000000000000000000003",'
    b'"task_version":"2"}'
)


CLIENT = OrbitClient("http://127.0.0.1:1", Credentials(token=Secret("x" * 20), queue_id="2" * 32))


def take(table: LeaseTable, number: int, *, start_by: float = float("inf")) -> Proof:
    """Put a delivery into the lease table. By default, its lease never ends."""
    proof = Proof(delivery_id=f"{number:032x}", epoch=1, lease_secret=Secret("A" * 43))
    table.take(Lease(proof=proof, event=EVENT, attempt=1, attempt_budget=10, deadline=start_by, start_by=start_by))
    return proof


async def test_a_handler_that_is_cancelled_before_its_first_step_costs_no_attempt() -> None:
    calls: list[Delivery] = []

    async def handler(delivery: Delivery) -> None:
        calls.append(delivery)

    table, changes = LeaseTable(1, 0), Changes()
    proof = take(table, 1)
    dispatcher = Dispatcher(table, handler, changes.notify, lambda: None)

    dispatcher.look()
    await dispatcher.cancel()

    assert calls == []
    assert (table.counts.running, table.counts.failed, table.counts.released) == (0, 0, 1)
    assert [(one.proof, one.started) for one in table.batch(64, give_back=True)] == [(proof, False)]


class Liar(Exception):
    """Every attribute raises, also those that Python itself reads."""

    def __getattribute__(self, name: str) -> Never:
        raise RuntimeError(SECRET)


class DatabaseDown(Unavailable):
    def __init__(self) -> None:  # does not call super().__init__()
        pass


class Whim(DatabaseDown):
    @property
    def started(self) -> bool:  # type: ignore[override]  # the point
        raise SystemExit(SECRET)


SECRET = "the event is 4711"
RAISED: list[BaseException] = [
    ValueError(SECRET),
    GeneratorExit(SECRET),
    SystemExit(SECRET),
    KeyboardInterrupt(SECRET),
    asyncio.CancelledError(SECRET),
    BaseExceptionGroup(SECRET, [SystemExit(SECRET)]),
    Liar(SECRET),
    DatabaseDown(),
    Whim(),
]


async def test_after_any_exception_the_next_event_is_handled(
    caplog: pytest.LogCaptureFixture, capfd: pytest.CaptureFixture[str]
) -> None:
    unhandled: list[dict[str, Any]] = []
    asyncio.get_running_loop().set_exception_handler(lambda _, context: unhandled.append(context))
    waiting, paused = list(RAISED), []

    async def handler(delivery: Delivery) -> None:
        if waiting:
            raise waiting.pop(0)

    table, changes = LeaseTable(1, len(RAISED)), Changes()
    for number in range(len(RAISED) + 1):
        take(table, number)
    dispatcher = Dispatcher(table, handler, changes.notify, lambda: paused.append(1))
    dispatcher.look()
    assert await changes.until(
        lambda: table.counts.running == 0 and not waiting, asyncio.get_running_loop().time() + 20
    )
    assert (table.counts.failed, table.counts.pending) == (len(RAISED), 1)
    assert len(paused) == 2  # the kinds of Unavailable
    gc.collect()  # asyncio reports an exception that nobody has retrieved when its task is freed
    await asyncio.sleep(0)
    captured = capfd.readouterr()
    assert unhandled == []
    assert SECRET not in caplog.text + captured.out + captured.err


def ordinary(delivery: Delivery) -> None:
    if delivery.attempt > 1:
        return
    print(delivery.event.event_id or None)


def generator(delivery: Delivery) -> Iterator[int]:
    yield 1


async def async_generator(delivery: Delivery) -> AsyncIterator[int]:
    yield 1


async def good(delivery: Delivery) -> None: ...


def logged(function: Any) -> Any:
    def wrapper(*arguments: Any) -> Any:
        return function(*arguments)

    return wrapper


@pytest.mark.parametrize("handler", [ordinary, generator, async_generator, functools.partial(ordinary), None])
def test_a_function_that_cannot_be_awaited_is_refused(handler: Any) -> None:
    with pytest.raises(InvalidConfiguration, match="async def"):
        EventConsumer(CLIENT, "1" * 32, handler)


@pytest.mark.parametrize(
    "handler", [good, logged(good), functools.partial(good), lambda one: (print, good(one))[1], AsyncMock()]
)
def test_a_function_that_returns_something_to_await_is_accepted(handler: Any) -> None:
    EventConsumer(CLIENT, "1" * 32, handler)


async def test_a_handler_that_returns_nothing_to_await_has_failed(caplog: pytest.LogCaptureFixture) -> None:
    table, changes = LeaseTable(1, 0), Changes()
    take(table, 0)
    dispatcher = Dispatcher(table, lambda _: 1, changes.notify, lambda: None)  # type: ignore[arg-type, return-value]  # the point
    dispatcher.look()
    assert await changes.until(lambda: table.counts.failed == 1, asyncio.get_running_loop().time() + 20)
    assert "define it with `async def`" in caplog.text


async def test_a_delivery_that_waited_while_the_machine_was_suspended_is_given_back(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    deadlines: list[float] = []
    go_on = asyncio.Event()

    async def handler(delivery: Delivery) -> None:
        deadlines.append(delivery.deadline - time.monotonic())
        await go_on.wait()

    table, changes = LeaseTable(1, 1), Changes()
    dispatcher = Dispatcher(table, handler, changes.notify, lambda: None)
    for number in (1, 2):
        take(table, number, start_by=lease_clock.now() + 25)
    dispatcher.look()
    await asyncio.sleep(0)
    assert (table.counts.running, table.counts.waiting) == (1, 1)

    suspend(monkeypatch, 60)

    assert await changes.until(lambda: table.counts.released == 1, lease_clock.now() + 20)
    # The next one gets a deadline on the clock that `asyncio.timeout_at` uses.
    take(table, 3, start_by=lease_clock.now() + 25)
    go_on.set()
    assert await changes.until(lambda: len(deadlines) == 2, lease_clock.now() + 20)
    assert deadlines == [pytest.approx(25, abs=5)] * 2
    await dispatcher.cancel()
