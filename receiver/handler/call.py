"""Your own writes in the transaction that stores an event: `RECEIVER_HANDLER=package.module:function`.

    async def on_result(transaction: Transaction, event: Event) -> None:
        await transaction.execute(
            "UPDATE orders SET state = :state WHERE order_key = :key AND state <> 'SUCCEEDED'",
            {"key": event.key, "state": event.state},
        )

The function is called when the event is newer than its task's view, after both tables were written and before COMMIT.
So your rows are committed together with the event, once, or not at all. If the function raises an exception, everything
is rolled back, and the event is delivered again later.

The function may run several times before one of its transactions is committed. So it must not do anything outside of
the database, such as sending an e-mail. Write a row for that, and let another process send it after the COMMIT.
"""

from __future__ import annotations

import asyncio
import inspect
from collections.abc import Awaitable, Callable
from typing import TYPE_CHECKING, Any, Final, TypeAlias, cast

from sqlalchemy.exc import StatementError

from orbit import tracing
from orbit.mysql.connection.driver import errno_of
from orbit.mysql.errors import DENIED, StatementFailed
from orbit.mysql.transaction import CANCELLED
from orbit.runtime.settings import SettingsError
from orbit.sdk.usercode import functions
from orbit.sdk.usercode.exceptions import class_name, is_a, line_of, members
from orbit.sdk.usercode.named import NotFound, load_named
from receiver.handler.guard import NotAllowed
from receiver.handler.transaction import Transaction, begin_call
from receiver.inbox.outcome import HandlerFailed

if TYPE_CHECKING:
    from orbit.mysql import transaction as mysql
    from orbit.protocol.events.event import Event

__all__ = ["VARIABLE", "OnResult", "Transaction", "call_handler", "load_handler", "unsuitable"]

VARIABLE: Final = "RECEIVER_HANDLER"

_NOT_THEIRS: Final = ("/sqlalchemy/", "/pymysql/", "/aiomysql/", "/receiver/handler/")

OnResult: TypeAlias = Callable[[Transaction, "Event"], Awaitable[None]]
"""The type of the function."""


def load_handler(name: str) -> OnResult:
    """Import the function `package.module:function`, also from the current folder. Raises SettingsError."""
    try:
        found = load_named(name)
    except NotFound as error:
        raise SettingsError(VARIABLE, str(error)) from None
    if problem := unsuitable(found):
        raise SettingsError(VARIABLE, problem)
    return cast("OnResult", found)


def unsuitable(found: object) -> str:
    """Return why this cannot be a handler, or an empty text."""
    if not callable(found):
        return "is not a function"
    if functions.yields(found) or functions.returns_nothing(found):
        return "must be an `async def` function"
    try:
        inspect.signature(found, follow_wrapped=False).bind(None, None)
    except TypeError:
        return "must take two arguments: the transaction and the event"
    except ValueError:
        pass  # a compiled function may have no signature
    return ""


async def call_handler(handler: OnResult, transaction: mysql.Transaction, event: Event) -> None:
    """Call the function within the event's transaction, which must be rolled back after any exception.

    Raises StatementFailed after an outage or a conflict with another transaction, even if the function has caught it,
    and HandlerFailed for everything else. Safe to cancel.
    """
    task = asyncio.current_task()
    assert task is not None
    cancelling = task.cancelling()
    call = None
    raised: BaseException | None = None
    try:
        call = await begin_call(transaction)
        with tracing.within_storage(event):
            await handler(call.transaction, event)
            await call.flush()
            await asyncio.sleep(0)  # a task that it has only created begins now, so that `end` notices its statement
    except (KeyboardInterrupt, GeneratorExit):
        raise
    except BaseException as error:
        if is_a(error, asyncio.CancelledError) and task.cancelling() > cancelling:
            raise
        raised = error  # raised below, so that a log with the context does not show the event
    finally:
        caught = None if call is None else call.end()
    database = transaction.failure
    if database is not None and database.kind.passes and database.reason != CANCELLED:
        raise database
    for failure in (raised, caught, database):
        if failure is not None:
            raise _failed(handler, event, failure)


def _failed(handler: OnResult, event: Event, failure: BaseException) -> HandlerFailed:
    cause: Any = members(failure)[0]
    if is_a(cause, StatementError):
        cause = cause.orig
    errno, reason = None, ""
    if type(cause) is NotAllowed:
        reason = str(cause)
    elif type(cause) is StatementFailed:
        errno, reason = cause.errno, cause.reason
    elif type(cause).__module__ == "pymysql.err":
        errno = errno_of(cause)
        reason = "the account lacks a privilege: GRANT it" if errno in DENIED else ""
    line = line_of(failure)
    if inspect.isfunction(handler) and (line == "an unknown line" or any(part in line for part in _NOT_THEIRS)):
        # The function had already returned, as at the flush, or has caught the error.
        line = f"{handler.__code__.co_filename}:{handler.__code__.co_firstlineno}"
    return HandlerFailed(event.event_id, class_name(failure), line, errno, reason, failure)
