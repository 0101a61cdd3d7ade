"""Test a handler on a real MySQL, without Orbit: `await apply(on_result, make_event({"total": 5}), dsn=dsn)`."""

from __future__ import annotations

import asyncio
import math
import os
import warnings
from contextlib import suppress
from datetime import UTC, datetime
from typing import TYPE_CHECKING, Final

import msgspec

from orbit.error_numbers import LOCK_WAIT_TIMEOUT
from orbit.mysql.dsn import DSN
from orbit.mysql.errors import BUDGET_SPENT, NotCommitted
from orbit.mysql.lane import Lane
from orbit.mysql.times import DEFAULT_TIMES, LaneTimes
from orbit.protocol.events.event import RESULT_EVENT_TYPES, RULES, Event, Presence
from orbit.protocol.json.values import new_id
from orbit.sdk.greenlets import separate_loops
from orbit.sdk.usercode.results import Unfit, payload_of
from receiver.core.handler.call import Handler
from receiver.core.inbox.calls.run import COMMIT_RESERVE_S
from receiver.core.inbox.outcome import HandlerFailed, Outcome
from receiver.core.inbox.store import STORE_TIMEOUT_S
from receiver.core.inbox.unchecked import UncheckedStore
from receiver.core.settings import DEFAULT_NAME, check_handler, load_mistakes
from receiver.core.setup.install import AlreadyInstalled, init

if TYPE_CHECKING:
    from receiver.core.handler.call import OnResult

QUEUE_ID: Final = "1" * 32

_EVENT_TYPE_BY_STATE: Final = {RULES[name].state: name for name in sorted(RESULT_EVENT_TYPES)}
_LONGEST_IDLE_S: Final = 365 * 24 * 3600
"""The highest `wait_timeout` of MySQL."""
_LOCKED: Final = (
    "the handler has waited in vain for a lock (error 1205), probably on rows that your test has not committed. It has"
    " a connection of its own, so commit those rows first, and delete them after the test instead of rolling back"
)
_TIMED_OUT: Final = (
    "the handler did not end within timeout_s={:g}; to pause at a breakpoint, pass a longer time, such as"
    " timeout_s=3600"
)


class HandlerWarning(UserWarning):
    """A write of the handler was not part of its event's transaction. A receiver reports this as a problem."""


def make_event(
    result: object = None,
    *,
    state: str = "SUCCEEDED",
    task_id: str | None = None,
    task_version: int = 1,
    **members: object,
) -> Event:
    """Return a new result event, of a new task unless `task_id` is given. Raises ValueError for invalid arguments.

    `result` is the value that the task has returned. `members` are further members of the event, such as `key`,
    `labels`, `handler` (the task's name), `retry_of` and `error_code`.
    """
    if state not in _EVENT_TYPE_BY_STATE:
        raise ValueError(f"state: must be one of {', '.join(_EVENT_TYPE_BY_STATE)}")
    event = {
        "event_id": new_id(),
        "event_type": _EVENT_TYPE_BY_STATE[state],
        "queue_id": QUEUE_ID,
        "task_id": new_id() if task_id is None else task_id,
        "task_version": str(task_version),
        "state": state,
        "occurred_at": datetime.now(UTC),
        "result": result,
        "error_code": "TEST" if RULES[_EVENT_TYPE_BY_STATE[state]].error_code is Presence.REQUIRED else None,
        **members,
    }
    as_json = {name: _json_of(name, value) for name, value in event.items() if value is not None}
    return Event.parse(msgspec.json.encode(as_json))


def _json_of(name: str, value: object) -> msgspec.Raw:
    """Unlike msgspec alone, this also writes stand-ins, such as the times of freezegun."""
    try:
        return msgspec.Raw(payload_of(value))
    except Unfit as error:
        raise ValueError(f"{name}: {error.part} has no JSON") from None


async def apply(
    handler: OnResult,
    event: Event,
    *,
    dsn: str | None = None,
    name: str = DEFAULT_NAME,
    timeout_s: float = STORE_TIMEOUT_S,
) -> Outcome:
    """Store the event and commit the handler's rows, as a receiver does. Return "applied", "duplicate" or "stale".

    "duplicate" means that this event was stored before, and "stale" that one with a higher `task_version` was.

    Creates the receiver's tables if the database has none. If the handler fails, everything is rolled back, and its own
    exception is raised. It is a TimeoutError after `timeout_s`, and a RuntimeError if the handler cannot get a lock, as
    on rows that the test has not committed. A write that comes after the call has ended causes a HandlerWarning.

    The only default of `dsn` is Django's test database, so that a test cannot write to that of a real receiver by
    accident. Safe to cancel, like `init` and `Store.apply`.
    """
    handler = check_handler(handler)
    separate_loops()
    if dsn is None:
        from receiver.django.config import get_test_dsn_async

        dsn = await get_test_dsn_async()
    database, mistakes = DSN.parse(dsn, source="dsn"), load_mistakes(os.environ)
    with suppress(AlreadyInstalled):
        await init(database)
    now = asyncio.get_running_loop().time
    handler_deadline = now() + timeout_s - COMMIT_RESERVE_S
    try:
        async with Lane(database, _lane_times(timeout_s), name="receiver-testing") as lane:
            on_result = Handler(handler, mistakes, name)
            store = UncheckedStore(lane, consumer_name=name, queue_id=event.queue_id, on_result=on_result)
            return (await store.apply(event, budget_s=timeout_s)).outcome
    except NotCommitted as failure:
        # Their own advice is about the load of a production server.
        if failure.errno == LOCK_WAIT_TIMEOUT:
            raise RuntimeError(_LOCKED) from None
        if failure.reason == BUDGET_SPENT:
            raise TimeoutError(_TIMED_OUT.format(timeout_s)) from None
        raise
    except HandlerFailed as failed:
        if failed.exception == "TimeoutError" and now() >= handler_deadline:
            raise TimeoutError(_TIMED_OUT.format(timeout_s)) from failed
        # A CancelledError or SystemExit would end the test run instead of failing the test.
        if not isinstance(failed.error, Exception):
            raise failed from failed.error
        error = failed.error
    finally:
        for mistake in mistakes.take():
            warnings.warn(f"{mistake.title}. {mistake.advice}", HandlerWarning, stacklevel=2)
    raise error  # outside of `except`, so that it keeps its own context


def _lane_times(timeout_s: float) -> LaneTimes:
    """Neither we nor MySQL may end the session of a handler that takes its time, as in a debugger."""
    if timeout_s <= STORE_TIMEOUT_S:
        return DEFAULT_TIMES
    idle_s = math.ceil(min(max(timeout_s, DEFAULT_TIMES.wait_timeout_s), _LONGEST_IDLE_S))
    return LaneTimes(statement_s=timeout_s, wait_timeout_s=idle_s)


def apply_sync(
    handler: OnResult,
    event: Event,
    *,
    dsn: str | None = None,
    name: str = DEFAULT_NAME,
    timeout_s: float = STORE_TIMEOUT_S,
) -> Outcome:
    """`apply` for a test that is not async."""
    if dsn is None:
        from receiver.django.config import get_test_dsn

        dsn = get_test_dsn()
    return asyncio.run(apply(handler, event, dsn=dsn, name=name, timeout_s=timeout_s))
