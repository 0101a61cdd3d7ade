"""The DB-API connection of a joined session. For that session, it behaves like a connection of its own.

Its statements go to the call's connection, after a savepoint that stands for BEGIN. `rollback` returns to that
savepoint, and `commit` gives it up. Both are queued, and so cost no round trip.

A savepoint cannot undo one session's rows and keep those that something else has written since. Such a rollback fails
the event. So that a session which has only read never gets there, its savepoint moves along until its first write.
"""

from __future__ import annotations

from contextlib import contextmanager
from itertools import count
from typing import TYPE_CHECKING, Any, Final, NamedTuple

from sqlalchemy.pool import PoolProxiedConnection

from receiver.core.handler.sql.cursor import Cursor, class_like
from receiver.core.handler.sql.dbapi import OPEN_SAVEPOINTS
from receiver.core.handler.sql.guard import NotAllowed, Savepoint, is_write
from receiver.core.handler.sql.pipeline import Outgoing

if TYPE_CHECKING:
    from collections.abc import Iterator, Sequence

    from orbit.mysql.connection.driver import Result
    from receiver.core.handler.sessions.joined_call import JoinedCall
    from receiver.core.handler.sql.queued import Queued

_UNDOES_OTHERS: Final = (
    "the rollback of a joined session would also undo what was written beside it: commit or roll back the session"
    " before you write through another session or through `transaction`, or submit a task"
)

_numbers: Final = count(1)


class EnclosingSavepoints:
    """The savepoints around the running code that no joined session has set, as with `transaction.session`."""

    def __init__(self) -> None:
        self._rollbacks = {outer: outer.rollbacks for outer in OPEN_SAVEPOINTS.get() if not outer.released}

    @property
    def were_rolled_back(self) -> bool:
        return any(outer.rollbacks != rollbacks for outer, rollbacks in self._rollbacks.items())

    @property
    def have_ended(self) -> bool:
        """Whether MySQL has dropped the savepoints that were set inside of them."""
        return self.were_rolled_back or any(outer.released for outer in self._rollbacks)


class Peers:
    """The connections of a block's sessions that are in a transaction, and the one that has sent last."""

    def __init__(self) -> None:
        self.open: set[JoinedConnection] = set()
        self.last_sender: JoinedConnection | None = None


class _Mark(NamedTuple):
    """One of a session's savepoints, and what a rollback to it restores.

    `undisturbed` are the savepoints of other sessions after which nobody else had written when this one was set.
    """

    savepoint: Savepoint
    undisturbed: list[Savepoint]
    had_changed_rows: bool


class JoinedConnection(PoolProxiedConnection):
    """With `has_autocommit`, the application expects that a rollback undoes nothing."""

    def __init__(self, call: JoinedCall, peers: Peers, *, has_autocommit: bool) -> None:
        self._call, self._dbapi, self._peers = call, call.dbapi, peers
        self._has_autocommit = has_autocommit
        self.application, self.guard, self.escape = call.dbapi.application, call.dbapi.guard, call.dbapi.escape
        self.dbapi_connection = self.driver_connection = self
        self._info: dict[Any, Any] = {}
        self._name = f"joined_{next(_numbers)}"
        """The name of its savepoint. It also keeps the names of `begin_nested()` apart from other sessions'."""
        self._marks: dict[str, _Mark] = {}
        self._enclosing = EnclosingSavepoints()
        self._has_written = self._has_changed_rows = self._has_committed_rows = False

    @property
    def is_valid(self) -> bool:
        return True

    @property
    def info(self) -> dict[Any, Any]:
        return self._info

    @property
    def savepoints(self) -> list[Savepoint]:
        return [mark.savepoint for mark in self._marks.values()]

    @property
    def would_lose_all_rows(self) -> bool:
        """Whether the session has changed rows, but has never committed any."""
        return self._has_changed_rows and not (self._has_committed_rows or self._has_autocommit)

    def character_set_name(self) -> str:
        return self._dbapi.character_set_name()

    def cursor(self, cursor: Any = None, *_: Any, cursorclass: Any = None, **__: Any) -> Any:
        return class_like(cursor or cursorclass, Cursor)(self)

    def send(self, statements: Sequence[Outgoing]) -> list[Result]:
        with self._sending(statements) as writes:
            results = self._dbapi.send(statements)
        self._has_changed_rows |= writes and any(result.affected_rows for result in results)
        return results

    def send_later(self, statements: Sequence[Outgoing], queued: Queued) -> None:
        with self._sending(statements) as writes:
            self._dbapi.send_later(statements, queued)
        self._has_changed_rows |= writes

    def set_savepoint(self, name: str) -> None:
        """Do the work of `begin_nested()`."""
        self._begin()
        self._set_savepoint(f"{self._name}_{name}")

    def release_savepoint(self, name: str) -> None:
        """Send no RELEASE, which would also drop the later savepoints of other sessions."""
        self._marks.pop(f"{self._name}_{name}", None)

    def roll_back_to_savepoint(self, name: str) -> None:
        self._roll_back_to(f"{self._name}_{name}")
        self.release_savepoint(name)

    def commit(self) -> None:
        self._has_committed_rows |= self._has_changed_rows
        self._end()

    def rollback(self) -> None:
        if not self._has_autocommit:
            self._roll_back_to(self._name)
        self._end()

    def close(self) -> None:
        self.rollback()

    def _close_special(self, transaction_reset: bool = False) -> None:
        """SQLAlchemy's Connection calls this instead of `close` if it has just rolled back."""

    def invalidate(self, e: BaseException | None = None, soft: bool = False) -> None:
        self._dbapi.invalidate(e, soft)

    @property
    def _has_savepoints_in_place(self) -> bool:
        """Whether its savepoints must stay where they are, or have nothing after them but its own statements."""
        if self._has_written:
            return True
        mark = self._marks.get(self._name)
        if mark is None or mark.savepoint.has_outside_write:
            return False
        return self._peers.last_sender is self and not self._enclosing.have_ended

    def _begin(self) -> None:
        if not self._has_savepoints_in_place:
            # Those of `begin_nested()` move too, because MySQL drops all savepoints after the one that it returns to.
            for name in dict.fromkeys([self._name, *self._marks]):
                self._set_savepoint(name)
            self._enclosing = EnclosingSavepoints()
        self._peers.open.add(self)
        self._peers.last_sender = self

    def _end(self) -> None:
        self._has_written = self._has_changed_rows = False
        self._marks.clear()
        self._peers.open.discard(self)

    def _set_savepoint(self, name: str) -> None:
        with self._inside_own_savepoints():
            self._queue(f"SAVEPOINT {name}")
            savepoint = OPEN_SAVEPOINTS.get()[-1]
        savepoint.unflushed = None  # what `transaction.session` has yet to write is not this session's to undo
        of_peers = (each for peer in self._peers.open - {self} for each in peer.savepoints)
        undisturbed = [each for each in of_peers if not each.has_outside_write]
        self._marks[name] = _Mark(savepoint, undisturbed, self._has_changed_rows)

    def _roll_back_to(self, name: str) -> None:
        """Even after queries there can be something to undo, because a stored function can write.

        The refusal is not raised, because sessions roll back while they handle the error that the user needs to see.
        """
        mark = self._marks.get(name)
        if mark is None or not self._has_savepoints_in_place or self._dbapi.ended or self._dbapi.failure is not None:
            return
        if mark.savepoint.has_outside_write:
            if self._has_changed_rows:
                self._dbapi.fail(NotAllowed(_UNDOES_OTHERS))
            return
        self._queue(f"ROLLBACK TO {name}")
        self._peers.last_sender = self
        self._has_changed_rows = mark.had_changed_rows
        for of_peer in mark.undisturbed:
            of_peer.has_outside_write = False  # only this session has written after it, and that is undone

    def _queue(self, sql: str) -> None:
        try:
            self._dbapi.send_later([Outgoing(sql)], self._call.new_queued())
        except NotAllowed as refusal:
            self._dbapi.fail(refusal)
            raise

    @contextmanager
    def _sending(self, statements: Sequence[Outgoing]) -> Iterator[bool]:
        """Yield whether the statements write."""
        self._begin()
        writes = any(is_write(statement.sql) for statement in statements)
        self._has_written |= writes
        with self._inside_own_savepoints():
            try:
                yield writes
            except Exception:
                self._has_changed_rows |= writes and len(statements) > 1  # those before the failed one have run
                raise

    @contextmanager
    def _inside_own_savepoints(self) -> Iterator[None]:
        """Show the guard our savepoints for our statements only, so that it notes any other write as an outside one."""
        token = OPEN_SAVEPOINTS.set((*OPEN_SAVEPOINTS.get(), *self.savepoints))
        try:
            yield
        finally:
            OPEN_SAVEPOINTS.reset(token)
