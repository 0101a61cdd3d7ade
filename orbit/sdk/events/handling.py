"""Run the handlers for the deliveries in the book. This module owns the handlers' tasks."""

from __future__ import annotations

import asyncio
import logging
import os
from collections.abc import Awaitable, Callable
from dataclasses import dataclass, field
from functools import partial
from typing import Any, Final, TypeAlias

from orbit import tracing
from orbit.protocol.errors import InvalidJSON, InvalidValue
from orbit.protocol.events import frames as event_frames
from orbit.protocol.events.event import Event
from orbit.protocol.json import strict
from orbit.protocol.json.values import parse_id
from orbit.runtime import lease_clock
from orbit.sdk.errors import InvalidConfiguration, Unavailable
from orbit.sdk.events.book import Book, Held
from orbit.sdk.usercode.exceptions import class_name, is_a, line_of, members
from orbit.sdk.usercode.forks import leave_child
from orbit.sdk.usercode.functions import is_awaitable, returns_nothing, yields

CANCEL_S: Final = 1.0
"""How long to wait for a cancelled handler."""

_log = logging.getLogger(__name__)


@dataclass(frozen=True, slots=True, kw_only=True)
class Delivery:
    """The argument of a handler. `attempt` counts from 1 to `attempt_budget`.

    `deadline` is the end of the lease on `time.monotonic()`, counted from the receipt, less a safety margin. After it,
    the platform may deliver the event to another consumer, unless the lease was renewed (see `EventConsumer`). Until it
    does, an acknowledgement still counts.
    """

    delivery_id: str
    event: Event
    attempt: int
    attempt_budget: int
    deadline: float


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


class Postponed(Exception):
    """Raised by a handler to give its delivery back. It loses no attempt, and the consumer does not pause.

    The delivery can come again at once, so the handler must have waited before.
    """


Handler: TypeAlias = Callable[[Delivery], Awaitable[None]]

DEFINE: Final = "define it with `async def`"


def check(handler: object) -> None:
    """Raise InvalidConfiguration if it is certain that there would be nothing to await."""
    if not callable(handler) or yields(handler) or returns_nothing(handler):
        raise InvalidConfiguration(f"handler: the event is acknowledged when the handler has ended; {DEFINE}")


class Handling:
    """The running handlers. It calls `changed` after one has ended, and `pause` if one has raised Unavailable."""

    def __init__(
        self,
        book: Book,
        handler: Handler,
        changed: Callable[[], None],
        pause: Callable[[], None],
        *,
        subscription_id: str = "",
    ) -> None:
        self._book = book
        self._subscription_id = subscription_id
        self._handler = handler
        self._changed = changed
        self._pause = pause
        self._process = os.getpid()
        self._tasks: set[asyncio.Task[None]] = set()
        self._deaf: set[asyncio.Task[None]] = set()
        self._timer: lease_clock.Alarm | None = None
        self._timer_at = 0.0

    def look(self) -> None:
        """Start deliveries, give back those that have waited too long, and repeat this when the next one has."""
        now = lease_clock.now()
        while (held := self._book.start(now)) is not None:
            task = asyncio.create_task(self._handle(held), name=f"orbit-handler-{held.lease.proof.delivery_id}")
            self._tasks.add(task)
            task.add_done_callback(partial(self._ended, held))
        start_by = self._book.next_start_by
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
        """Report an invalid event to the callback. An exception from the callback is only logged."""
        invalid = InvalidDelivery(
            delivery_id=delivery.proof.delivery_id,
            event_id=_event_id(delivery.event),
            attempt=delivery.attempt,
            attempt_budget=delivery.attempt_budget,
            error=error,
            text=strict.canonical(delivery.event).decode(),
        )
        _log.warning("delivery %s: invalid event: %s", invalid.delivery_id, error)
        if callback is None:
            return
        try:
            callback(invalid)
        except BaseException as failure:  # noqa: BLE001 - this is the caller's code, and the reader must continue
            _log.error("delivery %s: on_invalid raised %s", invalid.delivery_id, class_name(failure))

    async def _handle(self, held: Held) -> None:
        lease = held.lease
        delivery = Delivery(
            delivery_id=lease.proof.delivery_id,
            event=lease.event,
            attempt=lease.attempt,
            attempt_budget=lease.attempt_budget,
            deadline=lease_clock.to_monotonic(lease.deadline),
        )
        try:
            with tracing.delivery(lease.event, self._subscription_id, lease.trace):
                await self._call(delivery)
        except Postponed as error:
            leave_child(self._process, error)
            self._book.withdraw(held)
        except BaseException as error:  # noqa: BLE001 - otherwise SystemExit would stop the event loop
            leave_child(self._process, error)
            unavailable = all(is_a(one, Unavailable) for one in members(error))
            if unavailable and not _had_started(error):
                self._book.withdraw(held)
            else:
                self._book.fail(held)
            # The pause has a line of its own, so that an outage does not have one for each event in hand.
            _log.log(
                logging.DEBUG if unavailable else logging.WARNING,
                "delivery %s: the handler raised %s at %s",
                delivery.delivery_id,
                class_name(error),
                line_of(error),
            )
            if unavailable:
                self._pause()
        else:
            leave_child(self._process)
            self._book.finish(held)
        finally:
            self.look()
            self._changed()

    async def _call(self, delivery: Delivery) -> None:
        answer = self._handler(delivery)
        if not is_awaitable(answer):
            _log.error("the handler for events returned nothing to await: %s", DEFINE)
            raise TypeError
        await answer

    def _ended(self, held: Held, task: asyncio.Task[None]) -> None:
        self._tasks.discard(task)
        # This is only true if the task was cancelled before its first step. Otherwise `_handle` catches everything.
        if task.cancelled():
            self._book.withdraw(held)
            self._changed()

    def _late(self) -> None:
        self._timer = None
        self.look()
        self._changed()


def _had_started(error: BaseException) -> bool:
    """Whether any Unavailable of a group says that the handler has done something, or does not answer."""
    group: list[Any] = members(error)
    try:
        return any(bool(one.started) for one in group)
    except BaseException:  # noqa: BLE001 - a subclass can have a property that raises
        return True


def _event_id(event: object) -> str | None:
    try:
        return parse_id(event.get("event_id"), "event_id") if isinstance(event, dict) else None
    except InvalidValue:
        return None
