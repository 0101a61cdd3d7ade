"""Open blocking MySQL connections of our own, with the DSN in ORBIT_RECEIVER_DSN."""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from typing import Any

import pymysql

from orbit.mysql.connection.blocking import connect
from orbit.mysql.dsn import DSN
from orbit.runtime.settings import Environment
from orbit.runtime.variables import VARIABLES
from orbit.sdk.errors import InvalidConfiguration
from orbit.sdk.greenlets import separate_loops
from receiver.core.config.names import DSN_VARIABLE
from receiver.core.records.outbox.advice import outbox_advice
from receiver.outbox.connections import ANSWER_TIMEOUT_S, LOCK_TIMEOUT_S, OwnConnections
from receiver.outbox.poll_timer import note_write
from receiver.outbox.records.inserts import CompanionWrite, insert_for


class DSNConnections(OwnConnections):
    """The pool for ORBIT_RECEIVER_DSN. Raises SettingsError, and its methods also raise InvalidDSN."""

    database: str
    error = pymysql.MySQLError
    retry_on = (pymysql.MySQLError,)

    def __init__(self, variables: Mapping[str, str] = VARIABLES) -> None:
        self.database = Environment(variables).secret(DSN_VARIABLE)

    def send(self, row: dict[str, Any] | None, failure: type[Exception], before: Sequence[CompanionWrite] = ()) -> None:
        try:
            self.commit(row, before)
        except pymysql.MySQLError as error:
            raise failure(f"the outbox has not confirmed the task: {outbox_advice(error) or error}") from error
        if row is not None:
            note_write()

    def _connect(self) -> Any:
        dsn = DSN.parse(self.database, source=DSN_VARIABLE)
        return _open(dsn, autocommit=True, lock_s=LOCK_TIMEOUT_S, answer_s=ANSWER_TIMEOUT_S)

    def _insert(self, row: dict[str, Any] | None, connection: Any, before: Sequence[CompanionWrite]) -> None:
        with connection.cursor() as cursor:
            for sql, values in before:
                cursor.execute(sql, values)
            if row is not None:
                cursor.execute(insert_for(row), row)


def _open(dsn: DSN, *, autocommit: bool, lock_s: int, answer_s: int) -> Any:
    # `connect` briefly runs an event loop. Under gevent, all greenlets would see that loop and seem to be async code,
    # which `separate_loops` prevents. It raises if gevent is patched in such a way that a loop blocks the other
    # greenlets. That is harmless for so short a time.
    with suppress(InvalidConfiguration):
        separate_loops()
    return connect(dsn, autocommit=autocommit, row_lock_s=lock_s, metadata_lock_s=lock_s, answer_s=answer_s)


@contextmanager
def single_connection(dsn: DSN, *, autocommit: bool, lock_s: int, answer_s: int) -> Iterator[Any]:
    """Connect for one block that needs its own deadlines, or that the pool must not retry. Raises the driver's errors.

    `lock_s` limits each wait for a row lock or a metadata lock, and `answer_s` the wait for the server's answer.
    """
    connection = _open(dsn, autocommit=autocommit, lock_s=lock_s, answer_s=answer_s)
    try:
        yield connection
    finally:
        with suppress(pymysql.MySQLError):
            connection.close()
