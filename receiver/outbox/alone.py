"""Commit a task by itself, through ORBIT_RECEIVER_DSN, for a caller that has no transaction and cannot await."""

from __future__ import annotations

import os
from contextlib import suppress
from queue import Empty, Full, LifoQueue
from typing import Any, Final

import pymysql

from orbit.mysql.connection.blocking import connect
from orbit.mysql.dsn import DSN
from orbit.runtime.settings import Environment
from receiver.inbox.names import DSN_VARIABLE
from receiver.inbox.outbox_errors import outbox_advice
from receiver.outbox.activity import note_write
from receiver.outbox.insert import insert_for

_WAIT_S: Final = 10
_IDLE_MOST: Final = 8
_idle: Final[dict[tuple[int, str], LifoQueue[Any]]] = {}
"""Connections by process and DSN. A fork keeps those of its parent unused, because closing them would end them."""


def commit(row: dict[str, Any], failure: type[Exception]) -> None:
    """Raises SettingsError and InvalidDSN, and `failure` after an error of the database. The task may then be there.

    The second try has a new connection. It has the same key, so it also settles an INSERT that got no answer.
    """
    text = Environment(os.environ).secret(DSN_VARIABLE)
    idle = _idle.setdefault((os.getpid(), text), LifoQueue(_IDLE_MOST))
    for last in (False, True):
        connection = None
        try:
            with suppress(Empty):
                connection = None if last else idle.get_nowait()
            connection = connection or _connect(text)
            with connection.cursor() as cursor:
                cursor.execute(insert_for(row), row)
            note_write()
            with suppress(Full):
                idle.put_nowait(connection)
                connection = None
        except pymysql.MySQLError as error:
            if last:
                raise failure(f"the outbox has not confirmed the task: {outbox_advice(error) or error}") from error
        else:
            return
        finally:
            if connection is not None and connection.open:
                connection.close()


def _connect(text: str) -> Any:
    dsn = DSN.parse(text, source=DSN_VARIABLE)
    return connect(dsn, autocommit=True, row_lock_s=_WAIT_S, metadata_lock_s=_WAIT_S, answer_s=2 * _WAIT_S)
