"""Connections of our own, for tasks that commit by themselves. No two processes ever use the same one.

They are kept by process id, because a server such as uWSGI forks without running Python's hooks for that.
"""

from __future__ import annotations

import os
from collections.abc import Callable, Hashable, Iterator, Mapping
from contextlib import contextmanager, suppress
from queue import Empty, Full, LifoQueue
from typing import Any, Final, TypeVar

from receiver.outbox.outages import NoPrimary

T = TypeVar("T")

LOCK_S: Final = 10
ANSWER_S: Final = 2 * LOCK_S
"""The deadline for each answer. MySQL ends a wait for a lock sooner, so that this does not look like an outage."""

_IDLE_MOST: Final = 8
_idle: Final[dict[tuple[int, Hashable], LifoQueue[Any]]] = {}
"""Connections by process and database. A fork keeps its parent's unused, because closing them would end them."""


def insert_alone(
    database: Hashable,
    connect: Callable[[], Any],
    insert: Callable[[Any], T],
    errors: tuple[type[Exception], ...],
) -> T:
    """Call `insert` with an idle connection to `database`, or with a new one. Raises what the two functions raise.

    After one of `errors`, there is a second try with a new connection. It has the same key, so it also settles an
    INSERT that got no answer.
    """
    idle = _idle.setdefault((os.getpid(), database), LifoQueue(_IDLE_MOST))
    for last in (False, True):
        connection = None
        try:
            with suppress(Empty):
                connection = None if last else idle.get_nowait()
            connection = connection or connect()
            result = insert(connection)
            with suppress(Full):
                idle.put_nowait(connection)
                connection = None
        except errors:
            if last:
                raise
        else:
            break
        finally:
            if connection is not None:
                with suppress(*errors):
                    connection.close()
    return result


@contextmanager
def transaction_on(connection: Any) -> Iterator[None]:
    """Commit a block's statements together. After an error, `insert_alone` rolls back by closing the connection."""
    with connection.cursor() as cursor:
        cursor.execute("BEGIN")
        yield
        cursor.execute("COMMIT")


def read_alone(
    database: Hashable,
    connect: Callable[[], Any],
    query: tuple[str, Mapping[str, Any]],
    errors: tuple[type[Exception], ...],
    *,
    needs_primary: bool,
) -> list[tuple[Any, ...]]:
    """Return the rows of a query from the primary, on the connections of `insert_alone`. Raises what that raises.

    Each read asks for the primary, because even one stale answer would fail a task whose message or chord it lacks.
    If a new connection is read-only too, a caller that `needs_primary` gets NoPrimary. Any other gets the rows of
    that server, so that a view can still show results during maintenance.
    """
    from orbit.mysql.connection.primary import is_on_primary  # most senders never read

    accepts_replica = False

    def connect_anew() -> Any:
        nonlocal accepts_replica
        accepts_replica = not needs_primary
        return connect()

    def read(connection: Any) -> list[tuple[Any, ...]]:
        if not (accepts_replica or is_on_primary(connection)):
            raise NoPrimary("the server is read-only, so its rows may be out of date")
        with connection.cursor() as cursor:
            cursor.execute(*query)
            return list(cursor.fetchall())

    return insert_alone(database, connect_anew, read, (*errors, NoPrimary))
