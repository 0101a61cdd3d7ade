"""The DB-API connection of a joined session. For that session, it behaves like a connection of its own.

Its statements go to the call's connection, after a savepoint that stands for BEGIN. `rollback` returns to that
savepoint, and `commit` gives it up.

All share one transaction, in which nothing can hide one's uncommitted rows from another. So while one has such rows,
the others are refused. And a savepoint cannot undo them without what `transaction` has written since, so that rollback
fails the event. To spare a session which has only read, its savepoint moves along until it changes rows.
"""

from __future__ import annotations

from abc import ABC, abstractmethod
from contextlib import contextmanager
from itertools import count
from typing import TYPE_CHECKING, Any, Final, NamedTuple

from sqlalchemy.pool import PoolProxiedConnection

from receiver.core.handler.sql.dbapi import OPEN_SAVEPOINTS, is_own_query
from receiver.core.handler.sql.guard import Savepoint, Unsupported
from receiver.core.orm.writes import first_word, is_write

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator, Sequence

    from sqlalchemy.engine import ExceptionContext

    from receiver.core.handler.sessions.joined_call import SharedConnection
    from receiver.core.handler.sessions.peers import Peers

_UNDOES_OTHERS: Final = (
    "the rollback of a joined session would also undo what was written beside it: commit or roll back the session"
    " before you write through `transaction` or `tx`, or submit a task"
)

_SEES_OTHERS: Final = (
    "another session or connection has uncommitted rows, which this one would see inside the shared transaction:"
    " let this code use that session or its connection(), or commit it first"
)
_NOT_SERIALIZABLE: Final = (
    "the shared transaction has begun, and cannot become SERIALIZABLE: lock what you read with FOR UPDATE"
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


class _Mark(NamedTuple):
    """One of a session's savepoints, and what a rollback to it restores."""

    savepoint: Savepoint
    had_changed_rows: bool


class JoinedConnection(PoolProxiedConnection, ABC):
    """It also stands for its record in the pool. `on_close` is called once, and can still send statements.

    A subclass has the cursor, whose statements it sends inside of `sending`.
    """

    def __init__(self, dbapi: SharedConnection, peers: Peers, isolation_level: str) -> None:
        self._dbapi, self._peers = dbapi, peers
        self.set_isolation_level(isolation_level)
        self.on_close: Callable[[], object] = lambda: None
        self.is_in_pool_listener = self.has_left_settings_out = False
        self.dbapi_connection = self.driver_connection = self
        self._info: dict[Any, Any] = {}
        self._name = f"joined_{next(_numbers)}"
        """The name of its savepoint. It also keeps the names of `begin_nested()` apart from other sessions'."""
        self._marks: dict[str, _Mark] = {}
        self._enclosing = EnclosingSavepoints()
        self._has_changed_rows = False
        self._peers.open.add(self)

    def __getattr__(self, name: str) -> Any:
        raise Unsupported(name)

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
    def has_uncommitted_rows(self) -> bool:
        return self._has_changed_rows

    def set_isolation_level(self, level: str) -> None:
        """With AUTOCOMMIT, the application expects that a rollback undoes nothing."""
        if level.upper() == "SERIALIZABLE":
            self._dbapi.refuse(_NOT_SERIALIZABLE)
        self._has_autocommit = level.upper() == "AUTOCOMMIT"

    def get_autocommit(self) -> bool:
        return False

    def ping(self, *_: object, **__: object) -> None:
        """Do nothing, because the call is repeated if its connection is lost."""

    def character_set_name(self) -> str:
        return self._dbapi.character_set_name()

    def on_error(self, context: ExceptionContext) -> None:
        """See an error of a statement that SQLAlchemy is about to raise."""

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
        if self._has_changed_rows:
            self._peers.note_commit()
        self._end()

    def rollback(self) -> None:
        self._roll_back_to(self._name)
        self._end()

    def close(self) -> None:
        if self in self._peers.open:
            try:
                self.rollback()
                self.on_close()
                self.rollback()  # for what the pool's listeners have not committed
            finally:
                self._peers.open.discard(self)

    def _close_special(self, transaction_reset: bool = False) -> None:
        """SQLAlchemy's Connection calls this instead of `close` if it has just rolled back."""
        self.close()

    def invalidate(self, e: BaseException | None = None, soft: bool = False) -> None:
        self._dbapi.invalidate(e, soft)

    @property
    def _has_savepoints_in_place(self) -> bool:
        """Whether its savepoints must stay where they are, or have nothing after them but its own statements."""
        if self._has_changed_rows:
            return True
        mark = self._marks.get(self._name)
        if mark is None or mark.savepoint.has_outside_write:
            return False
        return self._peers.last_sender is self and not self._enclosing.have_ended

    def _begin(self) -> None:
        if self not in self._peers.open:
            self._dbapi.refuse("a connection was used after it was closed, or after the end of its `join` block")
        if not is_own_query() and any(peer.has_uncommitted_rows for peer in self._peers.open - {self}):
            self._dbapi.refuse(_SEES_OTHERS)
        if not self._has_savepoints_in_place:
            # Those of `begin_nested()` move too, because MySQL drops all savepoints after the one that it returns to.
            for name in dict.fromkeys([self._name, *self._marks]):
                self._set_savepoint(name)
            self._enclosing = EnclosingSavepoints()
        self._peers.last_sender = self

    def _end(self) -> None:
        self._has_changed_rows = False
        self._marks.clear()

    def _set_savepoint(self, name: str) -> None:
        with self._inside_own_savepoints():
            self._send_about_savepoint(f"SAVEPOINT {name}")
            savepoint = OPEN_SAVEPOINTS.get()[-1]
        savepoint.unflushed = None  # what `transaction.session` has yet to write is not this session's to undo
        self._marks[name] = _Mark(savepoint, self._has_changed_rows)

    def _roll_back_to(self, name: str) -> None:
        """Even after queries there can be something to undo, because a stored function can write.

        The refusal is not raised, because sessions roll back while they handle the error that the user needs to see.
        """
        mark = self._marks.get(name)
        if mark is None or not self._has_savepoints_in_place or self._dbapi.ended or self._dbapi.failure is not None:
            return
        if mark.savepoint.has_outside_write:
            if self._has_changed_rows:
                self._dbapi.fail_with(_UNDOES_OTHERS)
            return
        self._send_about_savepoint(f"ROLLBACK TO {name}")
        self._peers.last_sender = self
        self._has_changed_rows = mark.had_changed_rows

    def leaves_out(self, sql: str) -> bool:
        """Whether it is a pool listener's SET of session variables, whose values `engine_settings` compares instead."""
        is_setting = self.is_in_pool_listener and first_word(sql) == "SET" and not self._peers.uses_variable(sql)
        self.has_left_settings_out |= is_setting
        return is_setting

    @abstractmethod
    def _send_about_savepoint(self, sql: str) -> None:
        """Show the statement to the guard now, and send it before the connection's next one."""

    @contextmanager
    def sending(self, statements: Sequence[str]) -> Iterator[Callable[[int], None]]:
        """Yield a function that takes the number of affected rows."""
        self._begin()
        self._peers.check_joined(statements)
        writes = any(map(is_write, statements))

        def note_affected(rows: int) -> None:
            self._has_changed_rows |= writes and rows > 0

        with self._inside_own_savepoints():
            try:
                yield note_affected
            except Exception:
                note_affected(len(statements) - 1)  # those before the failed one have run
                raise
            finally:
                if self._has_autocommit:
                    self.commit()

    @contextmanager
    def _inside_own_savepoints(self) -> Iterator[None]:
        """Show the guard our savepoints for our statements only, so that it notes any other write as an outside one."""
        token = OPEN_SAVEPOINTS.set((*OPEN_SAVEPOINTS.get(), *self.savepoints))
        try:
            yield
        finally:
            OPEN_SAVEPOINTS.reset(token)
