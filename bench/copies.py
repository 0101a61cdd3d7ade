"""Fill the tables of an embedded Orbit and of its receiver with copies of real tasks, by SQL.

A copy has its original's rows, with other ids and earlier times. Left out is what no page reads: the receipts, and the
events that nobody has subscribed to. The digests stay those of the original.
"""

from __future__ import annotations

import random
import re
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from functools import cached_property, partial
from typing import TYPE_CHECKING, Any, Final

from orbit.sandbox.mysql.server import admin_cursor

if TYPE_CHECKING:
    from collections.abc import Iterable, Iterator, Mapping, Sequence

    from pymysql.cursors import Cursor

    from orbit.mysql.dsn import DSN

TABLES: Final = (
    *(f"orbit_{name}" for name in ("tasks", "attempts", "events", "deliveries", "audit")),
    *(f"receiver_{name}" for name in ("inbox", "outbox", "task_views", "results", "quarantine", "joins", "members")),
)
CHUNK: Final = 10_000
"""So many copies are made with one statement for each table."""

_WANTED_ROWS: Final = {"orbit_events": "WHERE event_id IN (SELECT event_id FROM orbit_deliveries)"}
_WANTED_COPIES: Final = {"receiver_results": "AND age_us < 20 * 3600 * 1000000"}
"""Celery's results expire after a day."""
_COUNTERS: Final = frozenset({"delivery_no", "audit_no"})
_KEYS: Final = frozenset(
    {"task_id", "attempt_id", "event_id", "delivery_id", "operation_key", "result_id", "join_id", "member_id"}
)
_ID: Final = re.compile(r"\b(?:[0-9a-f]{32}|[0-9a-f]{8}(?:-[0-9a-f]{4}){3}-[0-9a-f]{12})\b")
_STEM: Final = "#" * 26
"""Stands for the beginning that all ids of one copy share. The rest of an id stays, and tells them apart."""


@dataclass(frozen=True)
class _Row:
    table: str
    values: dict[str, Any]

    @cached_property
    def ids(self) -> set[str]:
        return _ids_in(self.values.values())


class Originals:
    """Some real tasks as they are now, each with all that has followed from it, such as its retries or its flow.

    `shares` says how frequent the copies of each are, by Celery's id or its key. This reads whole tables, so it must
    come before any copies are made.
    """

    def __init__(self, admin: DSN, shares: Mapping[str, int]) -> None:
        self._admin = admin
        self._shares = list(shares.values())
        with admin_cursor(admin) as cursor:
            rows = [row for table in TABLES for row in _rows_of(cursor, table)]
        self._rows = [_with_stems(_related(rows, task_id)) for task_id in shares]
        self._read_at = datetime.now(UTC)

    def copy(self, count: int, span: timedelta) -> None:
        """Make `count` copies, whose times are spread evenly over the last `span`."""
        tables = [table for table in TABLES if any(row.table == table for rows in self._rows for row in rows)]
        with _cursor(self._admin) as cursor:
            self._store(cursor, tables)
            self._plan(cursor, count, span)
        with ThreadPoolExecutor(3) as threads:
            for _ in threads.map(partial(_fill, self._admin, count), tables):
                pass
        with _cursor(self._admin) as cursor:
            cursor.execute(f"DROP TABLE copies, {', '.join(f'original_{table}' for table in tables)}")

    def _store(self, cursor: Cursor, tables: Sequence[str]) -> None:
        """Give each table a second one, which has the rows of the originals with their numbers."""
        for table in tables:
            cursor.execute(
                f"CREATE TABLE original_{table} (original INT NOT NULL DEFAULT 0, KEY (original))"
                f" SELECT * FROM {table} WHERE FALSE"
            )
        for number, rows in enumerate(self._rows):
            for row in rows:
                values = {"original": number, **row.values}
                assignments = ", ".join(f"{name} = %({name})s" for name in values)
                cursor.execute(f"INSERT INTO original_{row.table} SET {assignments}", values)

    def _plan(self, cursor: Cursor, count: int, span: timedelta) -> None:
        """Write a row for each copy, the oldest first. The originals take turns in an order that repeats itself."""
        order = [number for number, share in enumerate(self._shares) for _ in range(share)]
        random.Random(0).shuffle(order)
        cursor.execute("CREATE TEMPORARY TABLE turns (turn INT PRIMARY KEY, original INT)")
        cursor.executemany("INSERT INTO turns VALUES (%s, %s)", list(enumerate(order)))
        age_us = f"({count} - n) * {span // count // timedelta(microseconds=1)}"
        # An id begins with its time in milliseconds; see `new_id`.
        begin = f"LPAD(HEX({round(self._read_at.timestamp() * 1000)} - {age_us} DIV 1000), 12, '0')"
        cursor.execute(
            f"CREATE TABLE copies (n INT PRIMARY KEY, original INT, age_us BIGINT, stem CHAR({len(_STEM)}) ASCII)"
        )
        for first in range(0, count, len(order)):
            cursor.execute(
                "INSERT INTO copies"
                f" SELECT n, original, {age_us}, LOWER(LEFT(CONCAT({begin}, SHA2(n, 256)), {len(_STEM)}))"
                f" FROM (SELECT {first} + turn AS n, original FROM turns) AS numbers WHERE n < {count}"
            )


@contextmanager
def without_redo_log(admin: DSN) -> Iterator[None]:
    """The redo log only matters after a crash. But no worker may run meanwhile, because it refuses such a server."""
    with _cursor(admin) as cursor:
        cursor.execute("ALTER INSTANCE DISABLE INNODB REDO_LOG")
    yield
    with _cursor(admin) as cursor:
        cursor.execute("ALTER INSTANCE ENABLE INNODB REDO_LOG")


@contextmanager
def _cursor(admin: DSN) -> Iterator[Cursor]:
    with admin_cursor(admin) as cursor:
        cursor.execute("SET SESSION sql_log_bin = 0")
        yield cursor


def _rows_of(cursor: Cursor, table: str) -> list[_Row]:
    cursor.execute(f"SELECT * FROM {table} {_WANTED_ROWS.get(table, '')}")
    names = [column[0] for column in cursor.description]
    return [_Row(table, dict(zip(names, row, strict=True))) for row in cursor.fetchall()]


def _ids_in(values: Iterable[Any]) -> set[str]:
    texts = (one.decode() if isinstance(one, bytes) else one for one in values)
    return {found for text in texts if isinstance(text, str) for found in _ID.findall(text)}


def _keys_of(rows: Iterable[_Row]) -> set[str]:
    """Return the ids that belong to one task, unlike those of its queue or its worker."""
    return _ids_in(value for row in rows for name, value in row.values.items() if name in _KEYS)


def _related(rows: Sequence[_Row], task_id: str) -> list[_Row]:
    """Return the rows that name this id, or a key of such a row, and so on."""
    known: set[str] = set()
    keys = {task_id}
    while keys != known:
        known = keys
        related = [row for row in rows if row.ids & known]
        keys = known | _keys_of(related)
    return related


def _with_stems(rows: Sequence[_Row]) -> list[_Row]:
    """Put _STEM into the ids that each copy must have for itself."""
    own = _keys_of(rows) | {found for row in rows for found in row.ids if "-" in found}

    def changed(value: Any) -> Any:
        if not isinstance(text := value.decode() if isinstance(value, bytes) else value, str):
            return value
        return _ID.sub(lambda found: _STEM + found[0][len(_STEM) :] if found[0] in own else found[0], text)

    return [_Row(row.table, {name: changed(value) for name, value in row.values.items()}) for row in rows]


def _fill(admin: DSN, count: int, table: str) -> None:
    with _cursor(admin) as cursor:
        cursor.execute(f"SELECT * FROM original_{table}")
        rows = cursor.fetchall()
        columns = {
            name: _copied(f"o.{name}", values)
            for (name, *_), values in zip(cursor.description, zip(*rows, strict=True), strict=True)
            if name not in {"original", *_COUNTERS}
        }
        for first in range(0, count, CHUNK):
            cursor.execute(
                f"INSERT INTO {table} ({', '.join(columns)}) SELECT {', '.join(columns.values())}"
                f" FROM copies STRAIGHT_JOIN original_{table} AS o FORCE INDEX (original) USING (original)"
                f" WHERE n >= {first} AND n < {first + CHUNK} {_WANTED_COPIES.get(table, '')}"
            )


def _copied(column: str, values: Sequence[Any]) -> str:
    """Return the SQL for a column of a copy. `values` are those of the originals."""
    if any(isinstance(one, datetime) for one in values):
        return f"{column} - INTERVAL age_us MICROSECOND"
    return f"REPLACE({column}, '{_STEM}', stem)" if any(_STEM in str(one) for one in values) else column
