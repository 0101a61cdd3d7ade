"""Test a handler on a real MySQL, without Orbit: `await apply(on_result, make_event({"total": 5}), dsn=dsn)`."""

from __future__ import annotations

from contextlib import suppress
from datetime import UTC, datetime
from functools import partial
from typing import TYPE_CHECKING, Final

import msgspec

from orbit.mysql.dsn import DSN
from orbit.mysql.lane import Lane
from orbit.protocol.events.event import RESULT_EVENT_TYPES, RULES, Event, Presence
from orbit.protocol.json.values import new_id
from orbit.sdk.usercode.results import Unfit, payload_of
from receiver.handler.call import call_handler
from receiver.inbox.outcome import HandlerFailed, Outcome
from receiver.inbox.store import CALL_S, Store
from receiver.settings import DEFAULT_NAME, check_handler
from receiver.setup.install import AlreadyInstalled, init

if TYPE_CHECKING:
    from receiver.handler.call import OnResult

__all__ = ["Outcome", "apply", "make_event"]

QUEUE_ID: Final = "1" * 32

_TYPES: Final = {RULES[name].state: name for name in sorted(RESULT_EVENT_TYPES)}


def make_event(
    result: object = None,
    *,
    state: str = "SUCCEEDED",
    task_id: str | None = None,
    task_version: int = 1,
    **members: object,
) -> Event:
    """Return a new result event, of a new task unless `task_id` is given. Raises ValueError if there cannot be one.

    `result` is what a worker's handler returns. `members` are further members of the event, such as `key`, `labels`,
    `handler`, `retry_of` and `error_code`.
    """
    if state not in _TYPES:
        raise ValueError(f"state: must be one of {', '.join(_TYPES)}")
    try:
        written = None if result is None else msgspec.Raw(payload_of(result))
    except Unfit as error:
        raise ValueError(f"result: {error.part} has no JSON") from None
    event = {
        "event_id": new_id(),
        "event_type": _TYPES[state],
        "queue_id": QUEUE_ID,
        "task_id": new_id() if task_id is None else task_id,
        "task_version": str(task_version),
        "state": state,
        "occurred_at": datetime.now(UTC),
        "result": written,
        "error_code": "TEST" if RULES[_TYPES[state]].error_code is Presence.REQUIRED else None,
        **members,
    }
    return Event.parse(msgspec.json.encode({name: value for name, value in event.items() if value is not None}))


async def apply(
    handler: OnResult, event: Event, *, dsn: str, name: str = DEFAULT_NAME, timeout_s: float = CALL_S
) -> Outcome:
    """Store the event and commit the handler's rows, as a receiver does. Return "applied", "duplicate" or "stale".

    Creates the receiver's tables if the database has none. If the handler fails, everything is rolled back, and its own
    exception is raised. `dsn` has no default, so that a test cannot write to the database of a real receiver by
    accident. Safe to cancel, like `init` and `Store.apply`.
    """
    check_handler(handler)
    database = DSN.parse(dsn, source="dsn")
    with suppress(AlreadyInstalled):
        await init(database)
    try:
        async with Lane(database, name="receiver-testing") as lane:
            store = Store(lane, consumer_name=name, queue_id=event.queue_id, on_result=partial(call_handler, handler))
            return (await store.apply(event, budget_s=timeout_s)).outcome
    except HandlerFailed as failed:
        # A CancelledError or SystemExit would end the test run instead of failing the test.
        if not isinstance(failed.error, Exception):
            raise failed from failed.error
        error = failed.error
    raise error  # outside of `except`, so that it keeps its own context
