"""The cursor that Django uses inside a handler, in place of its driver's."""

from __future__ import annotations

from contextlib import suppress
from datetime import datetime
from functools import partial
from typing import TYPE_CHECKING, Any, Final

import pymysql
from pymysql.constants import FIELD_TYPE

from receiver.core.handler.sql.cursor import Cursor

if TYPE_CHECKING:
    from collections.abc import Sequence

    from orbit.mysql.connection.driver import Result
    from receiver.core.handler.scope import CallScope
    from receiver.core.handler.sql.dbapi import GuardedConnection
    from receiver.core.handler.sql.pipeline import Outgoing

_MIDNIGHT: Final = datetime.min  # noqa: DTZ901 - only the time of day is used


class DjangoCursor(Cursor):
    """A cursor that behaves as Django expects: it raises its driver's exceptions, and returns TIME as `time`."""

    def __init__(self, call: CallScope, driver: Any) -> None:
        super().__init__(dbapi := call.dbapi)
        self._peers, self._driver = call.peers, driver
        self.escape = self.literal = partial(_escape, dbapi)

    def _send(self, statements: Sequence[Outgoing]) -> list[Result]:
        try:
            with self._peers.django_sending([statement.sql for statement in statements]):
                results = super()._send(statements)
        except pymysql.Error as error:
            raise getattr(self._driver, type(error).__name__)(*error.args) from None
        # Outside of a handler, Django would have committed these by itself.
        self._peers.have_committed_rows |= results[-1].rows is None and any(each.affected_rows for each in results)
        result: Any = results[-1]  # a cursor only keeps the last one
        time_columns = {index for index, column in enumerate(result.description or ()) if column[1] == FIELD_TYPE.TIME}
        if time_columns:
            result.rows = tuple(_convert_times(row, time_columns) for row in result.rows)
        return results


def _escape(dbapi: GuardedConnection, value: object) -> str:
    if isinstance(value, bytes | bytearray):
        # The drivers write a plain string. As X'3132', b"12" would be the number 12594, and JSON would be refused.
        with suppress(UnicodeDecodeError):
            value = value.decode()
    # Django writes `_binary` before a binary parameter itself, so it must not appear twice.
    return dbapi.escape(value).removeprefix("_binary ")


def _convert_times(row: Sequence[Any], time_columns: set[int]) -> tuple[Any, ...]:
    values = list(row)
    for index in time_columns:
        if values[index] is not None:
            if values[index].days:
                raise ValueError("Django can only read a TIME that is a time of day")
            values[index] = (_MIDNIGHT + values[index]).time()
    return tuple(values)
