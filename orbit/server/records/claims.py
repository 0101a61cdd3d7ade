"""The SQL to choose the next tasks for a worker, in order, and to lock them.

Tasks are assigned in the order min(9, priority + waited_s // 30) descending, then available_at, then task_id. This
order changes with time, so no index can have it. But of two tasks with the same capability, key and priority, the one
that was available first always comes first. The index `ix_tasks_dispatch` has this order.

So for tasks without a key, it is enough to read the first ones of each capability and priority. They are read without
locks, sorted, and then locked by primary key. For tasks with a key, pages of `ix_tasks_turn` tell which free keys have
tasks that are due, and then the first tasks of these keys are read in the same way. Each page begins with another turn,
so it skips the rest of a long line for one key (`services.workers.candidates`).

A claim does not ask for each capability, and in a backlog most claims do not search at all; see `decide.backlog`.

The queries also read, and skip, tasks that can no longer start and that the sweeper has not ended yet.
"""
# ruff: noqa: S608 - only constants are formatted

from __future__ import annotations

import json
from collections.abc import Iterable, Sequence
from datetime import datetime
from functools import lru_cache
from typing import Final, NamedTuple

from sqlalchemy import and_, bindparam, func, literal_column, select
from sqlalchemy.dialects.mysql import insert as upsert

from orbit.mysql.statement import Statement, compile_statement
from orbit.protocol.worker.frames import Capability
from orbit.server.decide.backlog import Kind, Line
from orbit.server.decide.dispatch import AGE_S, PRIORITY_MAX
from orbit.server.records.attempts import NOW, OPEN
from orbit.server.records.hints import no_skip_scan
from orbit.server.records.ledger import NEEDED
from orbit.server.records.tables import attempts, concurrency_permits, queue_starts, tasks

GATE: Final = ""
"""The key of a permit that serialises claims of a queue with a limit. No task can have this key."""

_T: Final = tasks.c
# The engines have different binary collations. Without one here, that of the table's column decides a comparison.
_NAME: Final = "VARCHAR({length}) CHARACTER SET utf8mb4 PATH '$.{name}'"

_ORDER: Final = "queue_id, state, handler, handler_version, payload_version, concurrency_key, priority, available_at"
_ABLE: Final = f"""JSON_TABLE(%s, '$[*]' COLUMNS (
                   number FOR ORDINALITY,
                   handler {_NAME.format(length=128, name="handler")},
                   handler_version {_NAME.format(length=64, name="handler_version")},
                   payload_version {_NAME.format(length=64, name="payload_version")},
                   concurrency_key {_NAME.format(length=128, name="concurrency_key")})) AS able"""
_LINES: Final = f"""JSON_TABLE(%s, '$[*]' COLUMNS (
                   number FOR ORDINALITY,
                   handler {_NAME.format(length=128, name="handler")},
                   handler_version {_NAME.format(length=64, name="handler_version")},
                   payload_version {_NAME.format(length=64, name="payload_version")},
                   priority SMALLINT PATH '$.priority')) AS able"""
_CAPABLE: Final = """queue_id = %s AND handler = able.handler
                  AND handler_version = able.handler_version AND payload_version = able.payload_version"""
_RANK: Final = f"LEAST({PRIORITY_MAX}, priority + TIMESTAMPDIFF(SECOND, available_at, UTC_TIMESTAMP(6)) DIV {AGE_S})"

# The innermost queries of HEADS and LINES read the index in order and stop at their limit. For this, ORDER BY must have
# all columns of the index, because MySQL does not know that the values from the outer query are constant in the inner
# one. With `IS NULL` instead of `<=> NULL`, MySQL 8.4 reads and sorts all waiting tasks all the same.
# OceanBase refuses `due.priority` as a column of the result, with error 5481.
HEADS: Final = Statement(
    f"""
    SELECT {_RANK}, due.available_at, due.task_id, due.concurrency_key, level.number
      FROM {_ABLE}
      CROSS JOIN (VALUES {", ".join(f"ROW({one})" for one in range(PRIORITY_MAX + 1))}) AS level (number)
      CROSS JOIN LATERAL (
           SELECT task_id, priority, available_at, concurrency_key
             FROM {tasks} FORCE INDEX (ix_tasks_dispatch)
            WHERE {_CAPABLE} AND state = 'WAITING' AND concurrency_key = able.concurrency_key
              AND priority = level.number AND start_before > UTC_TIMESTAMP(6)
            ORDER BY {_ORDER}, task_id
            LIMIT 1) AS due
     WHERE due.available_at <= UTC_TIMESTAMP(6)
    """,
    ("capabilities", "queue_id"),
)
"""The first task of each priority for some keys, as a `Candidate`. Each key is given with its capability."""
_DELAYED: Final = "CONCAT(TO_SECONDS(UTC_TIMESTAMP(6)), '!')"
_FIRST_TURN: Final = f"""(SELECT key_turn FROM {tasks} FORCE INDEX (ix_tasks_turn) WHERE {_CAPABLE}
             ORDER BY queue_id, handler, handler_version, payload_version, key_turn LIMIT 1)"""


class PageRow(NamedTuple):
    """A row of `page`."""

    task_id: str
    handler: str
    handler_version: str
    payload_version: str
    key: str | None
    priority: int
    available_at: datetime
    can_start: bool
    now: datetime

    @property
    def kind(self) -> Kind:
        """The capability that the task needs."""
        return self.handler, self.handler_version, self.payload_version


@lru_cache(maxsize=64)
def _page(ranges: int) -> Statement:
    return Statement(
        f"""
        SELECT task_id, handler, handler_version, payload_version, concurrency_key, priority, available_at,
               available_at <= UTC_TIMESTAMP(6) AND start_before > UTC_TIMESTAMP(6), UTC_TIMESTAMP(6)
          FROM {tasks} FORCE INDEX (ix_tasks_dispatch)
         WHERE queue_id = %s AND state = 'WAITING' AND ({" OR ".join(["handler BETWEEN %s AND %s"] * ranges)})
         LIMIT %s
        """,
        ("queue_id", *(f"name_{number}" for number in range(2 * ranges)), "page"),
    )


def page(queue_id: str, ranges: Sequence[tuple[str, str]], size: int) -> tuple[Statement, dict[str, str | int]]:
    """Return the query for some waiting tasks whose handlers are in these ranges."""
    names = (name for pair in ranges for name in pair)
    bounds = {f"name_{number}": name for number, name in enumerate(names)}
    return _page(len(ranges)), {"queue_id": queue_id, "page": size, **bounds}


def _priority(direction: str) -> str:
    order = ", ".join(f"{column} {direction}" for column in _ORDER.split(", "))
    return f"""(SELECT {no_skip_scan(tasks)} priority FROM {tasks} FORCE INDEX (ix_tasks_dispatch)
                 WHERE {_CAPABLE} AND state = 'WAITING' AND concurrency_key <=> NULL ORDER BY {order} LIMIT 1)"""


class SurveyRow(NamedTuple):
    """A row of SURVEY. The priorities are those of the tasks without a key, and None if there are none."""

    number: int
    lowest_priority: int | None
    highest_priority: int | None
    keys_due: bool | None
    """Whether a task with a key is not delayed. None if no task has a key."""
    now: datetime

    @property
    def priorities(self) -> range:
        """The priorities whose lines may have tasks."""
        if self.lowest_priority is None or self.highest_priority is None:
            return range(0)
        return range(self.lowest_priority, self.highest_priority + 1)


SURVEY: Final = Statement(
    f"""
    SELECT able.number - 1, {_priority("ASC")}, {_priority("DESC")}, NULLIF({_FIRST_TURN}, '~') < {_DELAYED},
           UTC_TIMESTAMP(6)
      FROM {_ABLE}
    """,
    ("queue_id", "queue_id", "queue_id", "capabilities"),
)
"""What is waiting for each of some capabilities, which are numbered from 0."""
LINES: Final = Statement(
    f"""
    SELECT able.number - 1, head.available_at, head.task_id
      FROM {_LINES}
      CROSS JOIN LATERAL (
           SELECT task_id, available_at FROM {tasks} FORCE INDEX (ix_tasks_dispatch)
            WHERE {_CAPABLE} AND state = 'WAITING' AND concurrency_key <=> NULL AND priority = able.priority
              AND start_before > UTC_TIMESTAMP(6)
            ORDER BY {_ORDER}, task_id
            LIMIT %s) AS head
     WHERE head.available_at <= %s
    """,
    ("lines", "queue_id", "first", "now"),
)
"""The first tasks of some lines, if they are due: the number of the line, available_at and task_id."""
KEYED_PAGE: Final = Statement(
    f"""
    WITH page AS (
         SELECT task_id, concurrency_key, priority, available_at, start_before, key_turn
           FROM {tasks} FORCE INDEX (ix_tasks_turn)
          WHERE queue_id = %s AND handler = %s AND handler_version = %s AND payload_version = %s
            AND key_turn > %s AND key_turn < {_DELAYED}
          ORDER BY key_turn, task_id
          LIMIT %s),
         found AS (
         SELECT page.*, {_RANK} AS place,
                EXISTS (SELECT 1 FROM {concurrency_permits} AS held
                         WHERE held.queue_id = %s AND held.concurrency_key = page.concurrency_key
                           AND held.attempt_id IS NOT NULL) AS taken
           FROM page),
         ready AS (
         SELECT found.*, ROW_NUMBER() OVER (
                    PARTITION BY concurrency_key ORDER BY place DESC, available_at, task_id) AS turn
           FROM found
          WHERE NOT taken AND available_at <= UTC_TIMESTAMP(6) AND start_before > UTC_TIMESTAMP(6))
    (SELECT place, available_at, task_id, concurrency_key FROM ready WHERE turn = 1
      ORDER BY place DESC, available_at, task_id LIMIT %s)
    UNION ALL
    (SELECT COUNT(*) OVER (), NULL, key_turn, IF(taken, NULL, concurrency_key)
       FROM found ORDER BY key_turn DESC LIMIT 1)
    """,
    (
        *("queue_id", "handler", "handler_version", "payload_version", "after", "page", "queue_id"),
        "count",
    ),
)
"""The first task of each free key as a `Candidate`, in one page of tasks with keys of one capability.

One more row, without a time, has the number of tasks in the page, its last turn, and that key if it is free.
"""

_CLAIMED: Final = (
    *NEEDED,
    _T.handler_version,
    _T.payload_version,
    _T.payload,
    _T.priority,
    _T.attempt_timeout_ms,
    _T.deadline_at,
    _T.latest_start_at,
    _T.concurrency_key,
    NOW.label("now"),
)
COLUMNS: Final = tuple(column.key for column in _CLAIMED)
"""The column names of LOCK_TASKS."""
LOCK_TASKS: Final = compile_statement(
    select(*_CLAIMED)
    .with_hint(tasks, "FORCE INDEX (PRIMARY)", "mysql")
    .where(
        _T.task_id.in_(bindparam("task_ids", expanding=True)),
        _T.queue_id == bindparam("queue_id"),
        _T.state == literal_column("'WAITING'"),
        _T.available_at <= NOW,
        _T.start_before > NOW,
        _T.cancel_requested_at.is_(None),
    )
    .with_for_update(skip_locked=True)
)
"""Lock those candidates that are still available, and skip those that another transaction has locked."""
STILL_WAITING: Final = compile_statement(
    select(_T.task_id)
    .with_hint(tasks, "FORCE INDEX (PRIMARY)", "mysql")
    .where(_T.task_id.in_(bindparam("task_ids", expanding=True)), _T.state == literal_column("'WAITING'"))
)
"""Those candidates that no committed claim has taken."""

ENTER_GATE: Final = compile_statement(
    upsert(concurrency_permits)
    .values(
        queue_id=bindparam("queue_id"),
        concurrency_key=literal_column(f"'{GATE}'"),
        attempt_id=None,
        token=literal_column("1"),
        updated_at=NOW,
    )
    .on_duplicate_key_update(updated_at=NOW)
)
_STARTS: Final = (
    select(func.coalesce(func.sum(queue_starts.c.starts), literal_column("0")))
    .where(queue_starts.c.queue_id == bindparam("queue_id"), queue_starts.c.window_start >= bindparam("since"))
    .scalar_subquery()
)
OPEN_IN_QUEUE: Final = compile_statement(
    select(
        func.count(),
        func.coalesce(func.sum(attempts.c.state == literal_column("'LEASED'")), literal_column("0")),
        _STARTS,
    ).where(attempts.c.queue_id == bindparam("queue_id"), OPEN)
)
"""Count the queue's unfinished attempts, those of them that have not started, and the starts since a window began.

It is one statement, because an attempt that starts between two would be in neither count. The next window is included,
because it may have begun while the claim waited for the gate.
"""
_UNSTARTED: Final = (
    *_CLAIMED,
    attempts.c.attempt_id,
    attempts.c.lease_secret_sha256,
    attempts.c.lease_until,
    attempts.c.concurrency_token,
)
UNSTARTED_COLUMNS: Final = tuple(column.key for column in _UNSTARTED)
"""The column names of UNSTARTED."""
UNSTARTED: Final = compile_statement(
    select(*_UNSTARTED)
    .join_from(attempts, tasks, and_(attempts.c.task_id == _T.task_id, attempts.c.epoch == _T.attempt_count))
    .where(
        attempts.c.attempt_id.in_(bindparam("attempt_ids", expanding=True)),
        attempts.c.instance_id == bindparam("instance_id"),
        attempts.c.state == literal_column("'LEASED'"),
        attempts.c.lease_until > NOW,
        _T.cancel_requested_at.is_(None),
    )
    .order_by(attempts.c.leased_at, attempts.c.attempt_id)
)
"""The attempts of an instance that may still start, with the data for their assignments."""


def _named(kind: Kind) -> dict[str, str]:
    return {"handler": kind[0], "handler_version": kind[1], "payload_version": kind[2]}


def capabilities_text(kinds: Iterable[Kind]) -> str:
    """Return the value for the parameter `capabilities`."""
    return json.dumps([_named(kind) for kind in kinds])


def lines_text(lines: Iterable[Line]) -> str:
    """Return the value for the parameter `lines`."""
    return json.dumps([{**_named(kind), "priority": priority} for kind, priority in lines])


def heads_text(capability: Capability, keys: Iterable[str | None]) -> str:
    """Return the value for the parameter `capabilities` of HEADS."""
    return json.dumps([{**capability.to_body(), "concurrency_key": key} for key in keys])
