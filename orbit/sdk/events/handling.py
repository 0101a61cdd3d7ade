"""Run the handlers for the deliveries in the lease table. This module owns the handlers' tasks."""

from __future__ import annotations

import asyncio
import logging
import math
import os
from collections.abc import Awaitable, Callable, Iterable, Sequence
from dataclasses import dataclass, field
from functools import partial
from itertools import islice
from typing import Any, Final, NamedTuple, TypeAlias

from orbit import tracing
from orbit.protocol.errors import InvalidJSON, InvalidValue
from orbit.protocol.events import frames as event_frames
from orbit.protocol.events.delays import DELAY_MAX_MS, Delay, as_cause
from orbit.protocol.events.event import Event
from orbit.protocol.json import strict
from orbit.protocol.json.values import COUNT_MAX, parse_id
from orbit.protocol.trace import TraceContext
from orbit.runtime import lease_clock
from orbit.sdk.errors import InvalidConfiguration, Unavailable
from orbit.sdk.events.book import HeldDelivery, LeaseTable
from orbit.sdk.usercode.exceptions import class_name, is_a, line_of, members
from orbit.sdk.usercode.forks import leave_child
from orbit.sdk.usercode.functions import is_awaitable, returns_nothing, yields

CANCEL_S: Final = 1.0
"""How long to wait for a cancelled handler."""

_log = logging.getLogger(__name__)


@dataclass(frozen=True, slots=True, kw_only=True)
class Delivery:
    """The argument of a handler. `attempt` counts from 1 to `attempt_budget`. `epoch` counts the leases of the
    delivery, also those that used no attempt. `given_back` says that the previous lease was released unstarted and
    without a delay, and that no failure is on record. `delayed` says that it comes again after `RetryLater`.

    `deadline` is the end of the lease on `time.monotonic()`, counted from the receipt, less a safety margin. After it,
    Orbit may deliver the event to another consumer, unless the lease was renewed (see `EventConsumer`). Until it
    does, an acknowledgement still counts.
    """

    delivery_id: str
    event: Event
    attempt: int
    attempt_budget: int
    deadline: float
    trace: TraceContext | None = field(default=None, compare=False, repr=False)
    epoch: int = 1
    given_back: bool = False
    delayed: bool = False


@dataclass(frozen=True, slots=True, kw_only=True)
class InvalidDelivery:
    """A delivery with an invalid event. `event_id` is None if it is not valid either.

    `text` is the event as canonical JSON. It can contain the result of a task, so the repr does not have it.
    """

    delivery_id: str
    event_id: str | None
    attempt: int
    attempt_budget: int
    error: InvalidJSON | InvalidValue = field(compare=False)
    text: str = field(default="{}", compare=False, repr=False)


class RetryLater(Exception):
    """Raise it in a handler or in `on_invalid`, and the delivery comes again after `delay_s` seconds, at most a day.

    Meanwhile it takes no room in the consumer and no place in the subscription's window, and the consumer does not
    pause. With `started=False` it uses no attempt. Orbit stores `cause`, and counts failures by it (see
    `OrbitClient.list_failures`), so it should name the kind of failure and contain no data. A cause is shortened to 200
    characters, and what cannot be printed is escaped. `discarded` tells Orbit that a person has given up the event.
    """

    def __init__(
        self, delay_s: float, *, started: bool = True, cause: str | None = None, discarded: bool = False
    ) -> None:
        """A delay outside the possible range becomes the nearest possible one. Raises ValueError for NaN."""
        super().__init__(delay_s)
        self.delay_s = min(max(delay_s, 0), DELAY_MAX_MS / 1000)
        if math.isnan(self.delay_s):
            raise ValueError("delay_s: must be a number")
        self.started = started
        self.cause = None if cause is None else as_cause(str(cause))
        self.discarded = discarded


Handler: TypeAlias = Callable[[Delivery], Awaitable[None]]

End: TypeAlias = Callable[[Iterable[Delivery], BaseException | None], None]
"""Ends deliveries of a set, as if a `Handler` had returned for each (None) or raised this exception."""

DEFINE: Final = "define it with `async def`"


class SetHandler(NamedTuple):
    """`handle` gets up to `size` deliveries, and ends each as soon as it can. Those that it leaves have failed.

    No more arrive while the consumer holds `held_bytes` of events, or as many as `capacity` returns. That is asked
    whenever deliveries have arrived or ended, and at each call of the function that `watch_capacity` has got. Their
    ACKs go in batches. `on_renewed` gets the id and the new deadline, on the lease clock, of a delivery whose lease was
    renewed.

    With `in_order`, deliveries come in the order in which Orbit has recorded them, except for those that are `delayed`,
    and other such consumers stand by while this one holds any. Once `handle` has released one without a delay, it must
    release all later ones too, until `on_rewound` is called.
    """

    handle: Callable[[Sequence[Delivery], End], Awaitable[None]]
    size: int
    held_bytes: int = COUNT_MAX
    capacity: Callable[[], int] = lambda: COUNT_MAX
    on_renewed: Callable[[str, float], object] = lambda *_: None
    in_order: bool = False
    on_rewound: Callable[[], object] = lambda: None
    watch_capacity: Callable[[Callable[[], object]], object] = lambda _: None


def check(handler: object) -> None:
    """Raise InvalidConfiguration if it is certain that there would be nothing to await."""
    if not callable(handler) or yields(handler) or returns_nothing(handler):
        raise InvalidConfiguration(f"handler: the event is acknowledged when the handler has ended; {DEFINE}")


class Dispatcher:
    """The running handlers. It calls `changed` after one has ended, and `pause` if one has raised Unavailable."""

    def __init__(
        self,
        table: LeaseTable,
        handler: Handler | SetHandler,
        changed: Callable[[], None],
        pause: Callable[[], None],
        *,
        subscription_id: str = "",
    ) -> None:
        self._lease_table = table
        self._subscription_id = subscription_id
        self.handler = handler if isinstance(handler, SetHandler) else SetHandler(partial(self._one, handler), 1)
        self._changed = changed
        self._pause = pause
        self._process = os.getpid()
        self._tasks: set[asyncio.Task[None]] = set()
        self._deaf: set[asyncio.Task[None]] = set()
        self._timer: lease_clock.Alarm | None = None
        self._timer_at = 0.0

    def look(self) -> None:
        """Start deliveries, give back those that have waited too long, and repeat this when the next one has."""
        ready = iter(partial(self._lease_table.start, lease_clock.now()), None)
        while held := {entry.lease.proof.delivery_id: entry for entry in islice(ready, self.handler.size)}:
            task = asyncio.create_task(self._handle(held), name=f"orbit-handler-{next(iter(held))}")
            self._tasks.add(task)
            task.add_done_callback(partial(self._ended, held))
        start_by = self._lease_table.next_start_by
        if start_by is not None and (self._timer is None or start_by < self._timer_at):
            if self._timer is not None:
                self._timer.cancel()
            self._timer = lease_clock.Alarm(start_by, self._late)
            self._timer_at = start_by

    async def cancel(self) -> None:
        """Cancel the running handlers and wait at most `CANCEL_S`. Log an error for each one that continues."""
        tasks = self._tasks - self._deaf
        for task in tasks:
            task.cancel()
        if tasks:
            _, deaf = await asyncio.wait(tasks, timeout=CANCEL_S)
            for task in deaf:
                self._deaf.add(task)
                task.add_done_callback(self._deaf.discard)
                _log.error("%s was cancelled but does not end; not waiting for it any longer", task.get_name())
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None

    def invalid(
        self,
        callback: Callable[[InvalidDelivery], None] | None,
        delivery: event_frames.Delivery,
        error: InvalidJSON | InvalidValue,
    ) -> None:
        """Report an invalid event to the callback, and release it. Of its exceptions, only RetryLater has an effect."""
        invalid = InvalidDelivery(
            delivery_id=delivery.proof.delivery_id,
            event_id=_event_id(delivery.event),
            attempt=delivery.attempt,
            attempt_budget=delivery.attempt_budget,
            error=error,
            text=strict.canonical(delivery.event).decode(),
        )
        _log.warning("delivery %s: invalid event: %s", invalid.delivery_id, error)
        started, delay = True, None
        try:
            if callback is not None:
                callback(invalid)
        except BaseException as failure:  # noqa: BLE001 - this is the caller's code, and the reader must continue
            if (asked := _retry_of(failure)) is not None:
                started, delay = asked
            else:
                _log.error("delivery %s: on_invalid raised %s", invalid.delivery_id, class_name(failure))
        self._lease_table.reject(delivery.proof, started=started, delay=delay)

    async def _handle(self, held: dict[str, HeldDelivery]) -> None:
        ahead_s = lease_clock.to_monotonic(0.0)
        deliveries = [
            Delivery(
                delivery_id=delivery_id,
                event=entry.lease.event,
                attempt=entry.lease.attempt,
                attempt_budget=entry.lease.attempt_budget,
                deadline=entry.lease.deadline + ahead_s,
                trace=entry.lease.trace,
                epoch=entry.lease.proof.epoch,
                given_back=entry.lease.given_back,
                delayed=entry.lease.delayed,
            )
            for delivery_id, entry in held.items()
        ]
        try:
            await self.handler.handle(deliveries, partial(self._end, held))
            if held:
                raise RuntimeError("the handler has not ended all its deliveries")
        except BaseException as error:  # noqa: BLE001 - otherwise SystemExit would stop the event loop
            left = [delivery for delivery in deliveries if delivery.delivery_id in held]
            self._end(held, left, error)
            # A pause has a line of its own, so that an outage does not have one for each event in hand.
            expected = _retry_of(error) is not None or all(is_a(member, Unavailable) for member in members(error))
            level = logging.DEBUG if expected else logging.WARNING
            for name in (delivery.delivery_id for delivery in left):
                _log.log(level, "delivery %s: the handler raised %s at %s", name, class_name(error), line_of(error))

    async def _one(self, handler: Handler, deliveries: Sequence[Delivery], end: End) -> None:
        (delivery,) = deliveries
        with tracing.delivery(delivery.event, self._subscription_id, delivery.trace):
            answer = handler(delivery)
            if not is_awaitable(answer):
                _log.error("the handler for events returned nothing to await: %s", DEFINE)
                raise TypeError
            await answer
        end(deliveries, None)

    def _end(self, held: dict[str, HeldDelivery], deliveries: Iterable[Delivery], error: BaseException | None) -> None:
        leave_child(self._process, error)
        step: Callable[[HeldDelivery], None] = self._lease_table.finish
        unavailable = False
        if error is not None:
            unavailable = all(is_a(member, Unavailable) for member in members(error))
            started, delay = _retry_of(error) or (not unavailable or _had_started(error), None)
            step = partial(self._lease_table.fail if started else self._lease_table.withdraw, delay=delay)
        for delivery in deliveries:
            step(held.pop(delivery.delivery_id))
        if unavailable:
            self._pause()
        self.look()
        self._changed()

    def _ended(self, held: dict[str, HeldDelivery], task: asyncio.Task[None]) -> None:
        self._tasks.discard(task)
        # Only a task that was cancelled before its first step leaves any. Otherwise `_handle` catches everything.
        for entry in held.values():
            self._lease_table.withdraw(entry)
            self._changed()

    def _late(self) -> None:
        self._timer = None
        self.look()
        self._changed()


def _retry_of(error: BaseException) -> tuple[bool, Delay | None] | None:
    """Return `started` and the delay that a RetryLater asks for, or None for another exception.

    A group counts if it has nothing else. It has started if any member has, and its longest delay holds.
    """
    group: list[Any] = members(error)
    if not all(is_a(member, RetryLater) for member in group):
        return None
    try:
        started, longest = any(bool(member.started) for member in group), max(group, key=lambda member: member.delay_s)
        # The attributes may have been changed, and Orbit ends the connection after an invalid value.
        checked = RetryLater(longest.delay_s, cause=longest.cause)
        delay = Delay(math.ceil(checked.delay_s * 1000), checked.cause, bool(longest.discarded))
    except BaseException:  # noqa: BLE001 - a subclass can lack the attributes, or have properties that raise
        return None
    return started, delay if started or delay != Delay(0) else None


def _had_started(error: BaseException) -> bool:
    """Whether any Unavailable of a group says that the handler has done something, or does not answer."""
    group: list[Any] = members(error)
    try:
        return any(bool(member.started) for member in group)
    except BaseException:  # noqa: BLE001 - a subclass can have a property that raises
        return True


def _event_id(event: object) -> str | None:
    try:
        return parse_id(event.get("event_id"), "event_id") if isinstance(event, dict) else None
    except InvalidValue:
        return None
