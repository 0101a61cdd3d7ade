"""The cursor that Django uses inside a handler, in place of its driver's."""

from __future__ import annotations

from datetime import datetime
from typing import TYPE_CHECKING, Any, Final

import pymysql
from pymysql.constants import FIELD_TYPE

from receiver.handler.cursor import Cursor

if TYPE_CHECKING:
    from collections.abc import Sequence

    from receiver.handler.dbapi import GuardedConnection

_MIDNIGHT: Final = datetime.min  # noqa: DTZ901 - only the time of day is used


class DjangoCursor(Cursor):
    """A cursor that behaves as Django expects: it raises its driver's exceptions, and returns TIME as `time`."""

    def __init__(self, dbapi: GuardedConnection, driver: Any) -> None:
        super().__init__(dbapi)
        self._driver = driver
        escape = dbapi.escape
        # Django writes `_binary` before a binary parameter itself, so it must not appear twice.
        self.escape = self.literal = lambda value: escape(value).removeprefix("_binary ")

    def query(self, sql: str | bytearray) -> None:
        try:
            super().query(sql)
        except pymysql.Error as error:
            raise getattr(self._driver, type(error).__name__)(*error.args) from None
        result: Any = self._result
        time_columns = {index for index, column in enumerate(result.description or ()) if column[1] == FIELD_TYPE.TIME}
        if time_columns:
            result.rows = tuple(_convert_times(row, time_columns) for row in result.rows)


def _convert_times(row: Sequence[Any], time_columns: set[int]) -> tuple[Any, ...]:
    values = list(row)
    for index in time_columns:
        if values[index] is not None:
            values[index] = (_MIDNIGHT + values[index]).time()
    return tuple(values)
