"""Commit a task by itself, through ORBIT_RECEIVER_DSN, for a caller that has no transaction and cannot await."""

from __future__ import annotations

import os
from collections.abc import Mapping, Sequence
from contextlib import nullcontext
from functools import partial
from typing import Any

import pymysql

from orbit.mysql.connection.blocking import connect
from orbit.mysql.dsn import DSN
from orbit.runtime.settings import Environment
from receiver.config.names import DSN_VARIABLE
from receiver.outbox.activity import note_write
from receiver.outbox.idle import ANSWER_S, LOCK_S, insert_alone, read_alone, transaction_on
from receiver.outbox.insert import Write, insert_for
from receiver.outbox.outages import NoPrimary, is_waiting
from receiver.records.outbox.errors import outbox_advice


def commit(row: dict[str, Any] | None, failure: type[Exception], before: Sequence[Write] = ()) -> None:
    """Raises SettingsError and InvalidDSN, and `failure` after an error of the database. The task may then be there."""
    text = Environment(os.environ).secret(DSN_VARIABLE)
    try:
        insert_alone(text, partial(_connect, text), partial(_insert, row, before), (pymysql.MySQLError,))
    except pymysql.MySQLError as error:
        raise failure(f"the outbox has not confirmed the task: {outbox_advice(error) or error}") from error


def fetch(query: str, values: Mapping[str, Any], failure: type[Exception]) -> list[tuple[Any, ...]]:
    """Return the rows of a query, read on the same connections. Raises as `commit` does."""
    text = Environment(os.environ).secret(DSN_VARIABLE)
    try:
        return read_alone(
            text, partial(_connect, text), (query, values), (pymysql.MySQLError,), needs_primary=is_waiting()
        )
    except (pymysql.MySQLError, NoPrimary) as error:
        raise failure(outbox_advice(error) or str(error)) from error


def _insert(row: dict[str, Any] | None, before: Sequence[Write], connection: Any) -> None:
    writes = before if row is None else [*before, (insert_for(row), row)]
    with transaction_on(connection) if len(writes) > 1 else nullcontext(), connection.cursor() as cursor:
        for sql, values in writes:
            cursor.execute(sql, values)
    if row is not None:
        note_write()


def _connect(text: str) -> Any:
    dsn = DSN.parse(text, source=DSN_VARIABLE)
    return connect(dsn, autocommit=True, row_lock_s=LOCK_S, metadata_lock_s=LOCK_S, answer_s=ANSWER_S)
