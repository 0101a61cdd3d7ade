"""The INSERT of a task, and the query for its result, for any connection or session of SQLAlchemy."""

from __future__ import annotations

import re
import sys
import warnings
import weakref
from contextvars import ContextVar
from functools import partial, wraps
from typing import TYPE_CHECKING, Any, Final, Unpack

from sqlalchemy import (
    Engine,
    Insert,
    Integer,
    String,
    TextClause,
    TypeDecorator,
    bindparam,
    event,
    func,
    literal_column,
    null,
    type_coerce,
)
from sqlalchemy.exc import UnboundExecutionError
from sqlalchemy.orm import Session

from orbit.runtime.logs import get_logger
from orbit.sdk import InvalidRequest
from receiver.handler.current import BEFORE_TASK, CURRENT
from receiver.handler.guard import NotAllowed
from receiver.outbox import after
from receiver.outbox.activity import note_write
from receiver.outbox.insert import BY_CONTENT, BY_DIGEST, BY_EITHER_CONTENT, BY_PAYLOAD, PAYLOAD_PARAMETERS
from receiver.outbox.progress import query
from receiver.outbox.request import row_of
from receiver.records.outbox.errors import outbox_advice
from receiver.records.schema import receiver_outbox

if TYPE_CHECKING:
    from collections.abc import Callable, Sequence

    from sqlalchemy import BindParameter, ColumnElement
    from sqlalchemy.engine import ExceptionContext

    from receiver.handler.transaction import CallScope
    from receiver.outbox.insert import Write
    from receiver.outbox.request import Options

NOT_EXECUTED: Final = (
    "outbox.task() or statement() made a statement that was never executed: pass it to execute() of SQLAlchemy or of"
    " the handler's transaction, with await if that is async. With Django, call the task's submit(), or"
    " receiver.django.outbox.submit"
)

_NO_SUCH_SAVEPOINT: Final = 1305
_NEWEST: Final[ContextVar[Callable[[], _Request | None]]] = ContextVar("newest task", default=lambda: None)

_log: Final = get_logger(__name__)


class TaskInsert(Insert):
    """The INSERT of a task, which has the task's `key`.

    It ends with a text in the place of ON DUPLICATE KEY UPDATE. With SQLAlchemy's own clause for that, version 2.0
    would compile the statement again for each task.
    """

    inherit_cache = True
    key: str
    awaited: tuple[Sequence[str], str] = ((), "")
    """The keys of the tasks that it waits for, and its queue."""


class _Query(TextClause):
    inherit_cache = True


class _Before(TextClause):
    inherit_cache = True


def _named(text: str) -> str:
    """Write the driver's parameters as SQLAlchemy's."""
    return re.sub(r"%\((\w+)\)s", r":\1", text)


_BY_CONTENT: Final = TextClause(BY_CONTENT)
_BY_EITHER_CONTENT: Final = TextClause(_named(BY_EITHER_CONTENT))
_BY_PAYLOAD: Final = TextClause(_named(BY_PAYLOAD))
_BY_DIGEST: Final = TextClause(_named(BY_DIGEST))
PROGRESS: Final = _Query(_named(query()))
"""Its parameters are `progress.parameters`."""


class _Hex(TypeDecorator[str]):
    """A parameter in hexadecimal digits. As a type, UNHEX is only built when the statement is compiled."""

    impl = String
    cache_ok = True

    def bind_expression(self, bindparam: BindParameter[str]) -> ColumnElement[str]:
        return func.unhex(bindparam)


class _SecondsAgo(TypeDecorator[int]):
    """A time, given as the seconds before the database's clock. It is a type for the same reason."""

    impl = Integer
    cache_ok = True

    def bind_expression(self, bindparam: BindParameter[int]) -> ColumnElement[int]:
        return func.timestampadd(literal_column("SECOND"), -type_coerce(bindparam, Integer), _NOW)


_HEX: Final = _Hex()
_SECONDS_AGO: Final = _SecondsAgo()
_NOW: Final = func.utc_timestamp(literal_column("6"))
_SHARED: Final = TaskInsert(receiver_outbox).values(state=literal_column("'waiting'"), reason=null(), created_at=_NOW)
"""The part of the INSERT that all tasks share."""


def task(handler: str, payload: object, *, key: str, **options: Unpack[Options]) -> TaskInsert:
    """Return the INSERT of a task. Execute it in the transaction that writes your rows. This contacts nobody.

    After the COMMIT, a running receiver submits the task. The same key with the same content is one task; with other
    content, executing raises IntegrityError. The options are those of `OrbitClient.submit`. `queue_id` is only needed
    if receivers of several queues share the database. Its default is the event's queue in a handler, and otherwise
    ORBIT_QUEUE_ID. With `after`, the task waits until the tasks with these keys have succeeded.

    Raises InvalidRequest for a task that Orbit would refuse because of its form.
    """
    return statement_of(row_of(handler, payload, key, options))


def statement_of(row: dict[str, Any]) -> TaskInsert:
    """Return the INSERT for the values of `row_of`, or for those of `by_payload`.

    Call this directly from the function that the application has called, because the warning about an unexecuted
    statement names that function's caller.
    """
    if (call := CURRENT.get()) is None:
        for check in BEFORE_TASK:
            check()
    caller = sys._getframe(2)  # noqa: SLF001 - documented
    awaited = after.keys_to_find(row), row["queue_id"]
    request = _Request(row.pop("request_hex"), caller.f_code.co_filename, caller.f_lineno)
    _NEWEST.set(weakref.ref(request))
    if call is not None:
        call.at_end.append(partial(request.require, call))
    earlier = row.pop("earlier_sha256", None)
    if compared := {name: row.pop(name) for name in PAYLOAD_PARAMETERS if name in row}:
        if_known = _BY_PAYLOAD.bindparams(**compared)
    elif digests := row.pop("digests_hex", None):
        if_known = _BY_DIGEST.bindparams(digests_hex=digests)
    else:
        if_known = _BY_EITHER_CONTENT.bindparams(earlier_sha256=earlier) if earlier else _BY_CONTENT
    due_at = bindparam("head_start_s", row.pop("head_start_s"), type_=_SECONDS_AGO)
    insert = _SHARED.values(**row, due_at=due_at, request=bindparam("request_hex", type_=_HEX, callable_=request.take))
    # Each dialect of SQLAlchemy sets this member for its own upsert, so it is compiled and is part of the cache key.
    insert._post_values_clause = if_known  # noqa: SLF001
    insert.key, insert.awaited = row["operation_key"], awaited
    return insert


def statement_before(write: Write) -> TextClause:
    """Return a statement that goes before a task's INSERT. A session chooses its engine as it does for the task."""
    sql, values = write
    return _Before(_named(sql)).bindparams(**{name: value for name, value in values.items() if f"%({name})s" in sql})


class _Request:
    """Notices whether its statement was executed, because a task that is made and dropped would be lost in silence."""

    def __init__(self, text: str, file: str, line: int) -> None:
        self._text, self._file, self._line = text, file, line
        self._forgotten, self._excused = True, False

    def take(self) -> str:
        """SQLAlchemy calls this for the value when it executes the statement."""
        self._forgotten = False
        note_write()
        return self._text

    def excuse(self) -> None:
        """Do not warn if the statement is never executed, because the application has already got a database error.

        A handler still fails for it, because the handler may have caught the error and gone on.
        """
        self._excused = True

    def require(self, call: CallScope) -> None:
        if self._forgotten:
            self._forgotten = False
            call.dbapi.fail(NotAllowed(NOT_EXECUTED))

    def __del__(self) -> None:
        if self._forgotten and not self._excused:
            _log.error("task not submitted", reason=NOT_EXECUTED, line=f"{self._file}:{self._line}")
            warnings.warn_explicit(NOT_EXECUTED, RuntimeWarning, self._file, self._line)


@event.listens_for(Engine, "handle_error")
def _explain(context: ExceptionContext) -> None:
    """Add advice to errors of the outbox's INSERT, because MySQL's own messages do not say what is wrong."""
    if request := _NEWEST.get()():
        request.excuse()  # a session flushes before it executes, so a duplicate row keeps the task from its turn
    if context.sqlalchemy_exception is not None and (advice := outbox_advice(context.original_exception)):
        context.sqlalchemy_exception.add_detail(advice)


@event.listens_for(Engine, "do_execute")
def _require_transaction(cursor: Any, _text: str, _values: object, context: Any) -> None:
    """Raise InvalidRequest if a task's INSERT is about to run outside a transaction.

    With autocommit, the task would be submitted although the application rolls back, or fails a moment later.
    """
    if isinstance(context.invoked_statement, TaskInsert | _Before):
        driver = context.root_connection.connection.driver_connection
        commits = driver.get_autocommit() if hasattr(driver, "get_autocommit") else getattr(driver, "autocommit", False)
        if not commits:
            return
        # Not every driver knows of an explicit BEGIN, but only in a transaction does a savepoint outlast its statement.
        try:
            cursor.execute("SAVEPOINT receiver_outbox")
            cursor.execute("RELEASE SAVEPOINT receiver_outbox")
        except context.dialect.loaded_dbapi.Error as error:
            if error.args[:1] != (_NO_SUCH_SAVEPOINT,):
                raise
            raise InvalidRequest(
                "outbox.task needs a transaction, but this connection has autocommit: turn that off, or execute BEGIN"
            ) from None


@event.listens_for(Engine, "do_execute")
def _require_awaited(cursor: Any, _text: str, _values: object, context: Any) -> None:
    """Raise InvalidRequest if a task is about to wait for a key that the outbox lacks."""
    if isinstance(insert := context.invoked_statement, TaskInsert) and insert.awaited[0]:
        cursor.execute(after.query_for(*insert.awaited))
        after.require_found(insert.awaited[0], cursor.fetchall())


def _or_only_engine(get_bind: Callable[..., Any]) -> Callable[..., Any]:
    """Wrap `Session.get_bind`, so that a statement for the outbox uses the session's only engine.

    A session with `binds` would otherwise know no engine for the outbox's table.

    A listener for `do_orm_execute` could choose it too, but would change how all queries of the application are run.
    """

    @wraps(get_bind)
    def choose(session: Any, *arguments: Any, **options: Any) -> Any:
        try:
            return get_bind(session, *arguments, **options)
        except UnboundExecutionError as error:
            if isinstance(options.get("clause"), TaskInsert | _Before | _Query):
                binds = session.binds if hasattr(session, "binds") else session._Session__binds  # noqa: SLF001 - in 2.0
                if len(engines := set(binds.values())) == 1:
                    return engines.pop()
                error.add_note('name the database of the task: execute(task, bind_arguments={"mapper": YourModel})')
            raise

    return choose


Session.get_bind = _or_only_engine(Session.get_bind)  # type: ignore[method-assign]
