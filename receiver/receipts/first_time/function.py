"""The public function `first_time`, which tells whether a message, or a step of a task, is new or a duplicate."""

from __future__ import annotations

import sys
from collections.abc import Awaitable, Callable, Generator
from typing import TYPE_CHECKING, Any, Final, NoReturn, overload

from receiver.receipts.content import digest_of
from receiver.receipts.first_time import connections
from receiver.receipts.first_time.messages import Message

if TYPE_CHECKING:
    from sqlalchemy.ext.asyncio import AsyncConnection, AsyncSession, async_scoped_session

_NOT_GIVEN: Final[Any] = type("NotGiven", (), {"__repr__": lambda _: "..."})()
"""The default of an omitted argument, which `help` shows as `...`.

None cannot be the default. In `key=headers.get("id")`, a missing header gives None, and that must be an error.
"""


@overload
def first_time(  # type: ignore[overload-overlap]
    connection: AsyncSession | AsyncConnection | async_scoped_session[Any],
    /,
    *,
    source: str = ...,
    key: object = ...,
    content: object = None,
) -> Awaitable[bool]: ...
@overload
def first_time(
    connection: object = ..., /, *, source: str = ..., key: object = ..., content: object = None
) -> bool: ...
def first_time(
    connection: object = _NOT_GIVEN, /, *, source: str = _NOT_GIVEN, key: object = _NOT_GIVEN, content: object = None
) -> bool | Awaitable[bool]:
    """Record a key in the caller's open transaction, and return False if it has been committed before.

    Write your rows in the same transaction, and acknowledge the message after its COMMIT. A copy that arrives meanwhile
    waits for that transaction. `connection` is a `Session`, a scoped session or a `Connection` of SQLAlchemy, and by
    default Django's connection. With their async forms, await the result.

    `source` names the sender and your purpose, and `key` identifies the message, in at most 512 characters. Without
    `source`, the call is a step of the running task under `receiver work`, and `key` is optional.

    If `content` is given, the same key with other content raises RuntimeError. A wrong argument raises ValueError or
    TypeError. A call without a transaction, and a failed statement, raise the errors of your framework.
    """
    if source is _NOT_GIVEN:
        from receiver.receipts.first_time.steps import Step  # imported late, because it loads the code that runs tasks

        caller = sys._getframe(1)  # noqa: SLF001 - documented
        record = Step(() if key is _NOT_GIVEN else (key,), digest_of(content), caller).record
    elif key is _NOT_GIVEN:
        raise TypeError("first_time needs a key with its source, such as the id of the message")
    else:
        record = Message(source, key, digest_of(content)).record
    if connection is _NOT_GIVEN:
        return record(connections.default_django_connection())
    if (run_sync := connections.run_sync_of(connection)) is not None:
        return _MustBeAwaited(lambda: run_sync(lambda plain: record(connections.wrap_connection(plain))))
    return record(connections.wrap_connection(connection))


class _MustBeAwaited:
    """The result of `first_time` for an async connection: an awaitable that raises if it is used as a bool.

    A coroutine is always true, so `if first_time(...)` without `await` would let every duplicate through.
    """

    def __init__(self, start: Callable[[], Awaitable[bool]]) -> None:
        self._start = start

    def __await__(self) -> Generator[Any, None, bool]:
        """Safe to cancel: SQLAlchemy then discards the connection, which ends the caller's transaction."""
        return self._start().__await__()

    def __bool__(self) -> NoReturn:
        raise TypeError("with an async session or connection, write `await first_time(...)`")
