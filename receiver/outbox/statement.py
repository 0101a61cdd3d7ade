"""The INSERT of a task, for any connection or session of SQLAlchemy."""

from __future__ import annotations

import sys
import warnings
from functools import partial
from typing import TYPE_CHECKING, Any, Final, Unpack

from sqlalchemy import Engine, bindparam, case, event, func, literal_column, null
from sqlalchemy.dialects.mysql import insert

from orbit.runtime.logs import get_logger
from receiver.handler.guard import NotAllowed
from receiver.handler.transaction import CURRENT
from receiver.inbox.schema import outbox_advice, receiver_outbox
from receiver.outbox.activity import note_write
from receiver.outbox.request import row_of

if TYPE_CHECKING:
    from sqlalchemy import ColumnElement, Insert
    from sqlalchemy.engine import ExceptionContext

    from receiver.handler.transaction import Call
    from receiver.outbox.request import Options

NOT_EXECUTED: Final = "outbox.task() only makes a statement, and it was never executed: pass it to execute()"

_log: Final = get_logger(__name__)


def _upsert() -> Insert:
    """A known key with the same content changes nothing. With other content, the NULL makes MySQL refuse the statement.

    A discarded row has given up its key, so the new task replaces it.
    """
    old, statement = receiver_outbox.c, insert(receiver_outbox)
    new, now = statement.inserted, func.utc_timestamp(literal_column("6"))
    discarded = old.state == literal_column("'discarded'")
    changes: dict[str, ColumnElement[Any]] = {
        name: case((discarded, new[name]), else_=old[name])
        for name in ("handler", "request", "request_bytes", "trace", "reason", "created_at", "due_at")
    }
    fits = discarded | (old.request_sha256 == new.request_sha256)
    changes["request_sha256"] = case((fits, new.request_sha256), else_=null())
    changes["state"] = case((discarded, new.state), else_=old.state)  # last, because MySQL assigns from left to right
    given = ("operation_key", "queue_id", "handler", "request_bytes", "request_sha256", "trace")
    return statement.values(
        **{name: bindparam(name) for name in given},
        request=func.unhex(bindparam("request_hex")),
        state=literal_column("'waiting'"),
        reason=null(),
        created_at=now,
        due_at=now,
    ).on_duplicate_key_update(list(changes.items()))


INSERT: Final = _upsert()
"""Its parameters are those of `row_of`."""


def task(handler: str, payload: object, *, key: str, **options: Unpack[Options]) -> Insert:
    """Return the INSERT of a task. Execute it in the transaction that writes your rows. This contacts nobody.

    After the COMMIT, a running receiver submits the task. The same key with the same content is one task; with other
    content, executing raises IntegrityError. The options are those of `OrbitClient.submit`. `queue_id` is only needed
    if receivers of several queues share the database. Its default is the event's queue in a handler, and otherwise
    ORBIT_QUEUE_ID.

    Raises InvalidRequest for a task that Orbit would refuse because of its form.
    """
    row = row_of(handler, payload, key, options)
    caller = sys._getframe(1)  # noqa: SLF001 - documented
    request = _Request(row.pop("request_hex"), caller.f_code.co_filename, caller.f_lineno)
    if (call := CURRENT.get()) is not None:
        call.at_end.append(partial(request.require, call))
    return INSERT.values(**row, request=func.unhex(bindparam("request_hex", callable_=request.take)))


class _Request:
    """Notices whether its statement was executed, because a task that is made and dropped would be lost in silence."""

    def __init__(self, text: str, file: str, line: int) -> None:
        self._text, self._file, self._line = text, file, line
        self._forgotten = True

    def take(self) -> str:
        """SQLAlchemy calls this for the value when it executes the statement."""
        self._forgotten = False
        note_write()
        return self._text

    def require(self, call: Call) -> None:
        if self._forgotten:
            self._forgotten = False
            call.dbapi.fail(NotAllowed(NOT_EXECUTED))

    def __del__(self) -> None:
        if self._forgotten:
            _log.error("task not submitted", reason=NOT_EXECUTED, line=f"{self._file}:{self._line}")
            warnings.warn_explicit(NOT_EXECUTED, RuntimeWarning, self._file, self._line)


@event.listens_for(Engine, "handle_error")
def _explain(context: ExceptionContext) -> None:
    """MySQL's own words for these errors do not say what is wrong."""
    if context.sqlalchemy_exception is not None and (advice := outbox_advice(context.original_exception)):
        context.sqlalchemy_exception.add_detail(advice)
