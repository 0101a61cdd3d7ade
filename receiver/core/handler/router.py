"""`Router`, a handler that passes each result event to the user's function for its type of task and its state.

An event reaches its function in one of two ways:

- The router is the configured handler. The receiver then looks the function up with `route`, runs it itself, and uses
  the router's `FollowUpWriter`.
- The user's own handler wraps the router, and calls it. `_schedule_follow_ups` then takes the place of that writer.

`App` is a subclass, and overrides the methods that do nothing here.
"""

from __future__ import annotations

import sys
from collections.abc import Callable, Iterable, Sequence
from typing import TYPE_CHECKING, Any, Final, Protocol, TypeVar

from orbit.protocol.events.event import RESULT_EVENT_TYPES, STATE_OF
from receiver.core.handler.function import UserFunction, why_not_a_handler
from receiver.core.inbox.outcome import NoRoute as NoRoute  # noqa: PLC0414 - exported

if TYPE_CHECKING:
    from orbit.mysql import transaction as mysql
    from orbit.protocol.events.event import Event
    from receiver.core.handler.transaction import SyncTransaction, Transaction

F = TypeVar("F", bound=Callable[..., Any])

OTHER_TYPES: Final = "*"
STATES: Final = tuple(sorted(STATE_OF[name] for name in RESULT_EVENT_TYPES))


class FollowUpWriter(Protocol):
    """Writes the rows that follow from results, such as the next tasks of a chain, at the end of their transaction.

    `replayed` is true if one of the events was stored once before, and was lost in a restore.
    """

    async def __call__(self, transaction: mysql.Transaction, events: Sequence[Event], *, replayed: bool) -> None:
        """Raises the errors of the transaction's statements. Safe to cancel."""


class Router:
    """A handler that passes each result to the function for its type of task: the name under which it was submitted.

        results = Router()

        @results.on("shop.charge", state="SUCCEEDED")
        def paid(transaction, event): ...

    A result of an unknown type fails, so that it waits in Orbit until the function is there.
    """

    def __init__(self) -> None:
        self._routes: dict[str, dict[str, UserFunction | None]] = {}
        """The function by type of task and by state. None means that the results are ignored."""
        # The error for an unknown type of task points to the user's line that creates the router.
        caller = sys._getframe(1)  # noqa: SLF001 - the documented way
        while caller.f_back is not None and caller.f_locals.get("self") is self:  # the `__init__` of a subclass
            caller = caller.f_back
        self._line = f"{caller.f_code.co_filename}:{caller.f_lineno}"

    def on(self, *types: str, state: str | Iterable[str] | None = None, batch: bool = False) -> Callable[[F], F]:
        """Return a decorator that registers a function for these types of task. "*" stands for all other types.

        With `state`, the function only gets results in that state or those states. Results in other states are stored
        without a call, unless another function is registered for them. With `batch`, the function gets a list of
        events. Raises TypeError and ValueError.
        """
        _check_types(types)
        states = _states_of(state)
        if not states or not set(states) <= set(STATES):
            raise ValueError(f"state: must be one or more of {', '.join(STATES)}")

        def add(function: F) -> F:
            if problem := why_not_a_handler(function):
                raise TypeError(f"the function for {', '.join(types)} {problem}")
            self._add(types, states, UserFunction(function, batch=batch))
            return function

        return add

    def ignore(self, *types: str) -> None:
        """Store the results of these types without a call. "*" stands for all types that have no function."""
        _check_types(types)
        self._add(types, STATES, None)

    def discover(self) -> None:
        """Import the modules that register more functions. Only an App has such modules. Raises SettingsError."""

    async def __call__(self, transaction: Transaction | SyncTransaction, event: Event) -> None:
        """Route one event, for a handler that wraps the router. A batch function then gets lists of one."""
        # A process that only defines tasks needs neither SQLAlchemy nor a driver.
        from receiver.core.handler.running.invoke import run
        from receiver.core.handler.transaction import call_of

        call = call_of(transaction)
        self.discover()
        if (function := route(self, event)) is not None:
            await run(function, call, [self._prepare_event(event)])
        self._schedule_follow_ups(call.dbapi.transaction, event)

    def _prepare_event(self, event: Event) -> Event:
        """Return an event in the form in which its function gets it."""
        return event

    def _follow_up_writer(self) -> FollowUpWriter | None:
        """Return a new writer of follow-up rows, which the caller uses for all its transactions."""

    def _schedule_follow_ups(self, transaction: mysql.Transaction, event: Event) -> None:
        """Have an App's follow-up rows written for an event that a wrapping handler has routed."""

    def _function_for(self, event: Event) -> UserFunction | None:
        """Return the function for an event, or None if it needs no call."""
        by_state = self._routes.get(event.handler or OTHER_TYPES, self._routes.get(OTHER_TYPES))
        if by_state is None:
            raise NoRoute
        return by_state.get(event.state)

    def _ignores(self, event: Event) -> bool:
        """Whether `ignore` was called with the name of the event's type. Ignoring "*" does not count.

        A hand-back's task has yet to run, so its event may only be stored without a call if the user has asked for that
        by name.
        """
        return self._routes.get(event.handler or "", {}).get(event.state, False) is None

    def _declare_type(self, name: str) -> None:
        """Make a type of task known, so that its results are just stored while it has no function."""
        self._routes.setdefault(name, {})

    def _add(self, types: Iterable[str], states: Iterable[str], function: UserFunction | None) -> None:
        wanted = [(name, state) for name in types for state in states]
        for name, state in wanted:
            if state in self._routes.get(name, {}):
                # Calling both would double the rows if a module is imported twice. Choosing one would hide the other.
                raise ValueError(f"{name} in the state {state} already has a function, or is ignored")
        for name, state in wanted:
            self._routes.setdefault(name, {})[state] = function


def route(router: Router, event: Event) -> UserFunction | None:
    """Return the function for an event, or None if it needs no call. Raises NoRoute."""
    return router._function_for(event)  # noqa: SLF001 - hidden from users only


def prepare_events(router: Router, events: Iterable[Event]) -> list[Event]:
    return [router._prepare_event(event) for event in events]  # noqa: SLF001 - hidden from users only


def follow_up_writer_of(router: Router) -> FollowUpWriter | None:
    return router._follow_up_writer()  # noqa: SLF001 - hidden from users only


def has_batches(handler: object) -> bool:
    """Whether this is a router with a batch function."""
    routes = handler._routes.values() if isinstance(handler, Router) else ()  # noqa: SLF001 - hidden from users only
    return any(function is not None and function.batch for by_state in routes for function in by_state.values())


def has_functions(router: Router) -> bool:
    """Whether a router has a function for any result."""
    return any(any(by_state.values()) for by_state in router._routes.values())  # noqa: SLF001 - hidden from users only


def line_of_router(router: Router) -> str:
    return router._line  # noqa: SLF001 - hidden from users only


def _states_of(state: str | Iterable[str] | None) -> Sequence[str]:
    if state is None:
        return STATES
    return [state] if isinstance(state, str) else list(state)


def _check_types(types: tuple[object, ...]) -> None:
    if not types or not all(isinstance(name, str) and name for name in types):
        raise TypeError('name one or more types of task, as in @results.on("shop.charge")')
