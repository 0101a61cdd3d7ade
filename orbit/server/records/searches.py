"""The SQL to find the next tasks for a worker, in order. It takes no locks; `claims` does.

Tasks are assigned in the order min(9, priority + waited_s // 30) descending, then available_at, then task_id. This
order changes with time, so no index can have it. But of two tasks with the same capability, key and priority, the one
that was available first always comes first. The index `ix_tasks_dispatch` has this order.

So for tasks without a key, it is enough to read the first ones of each capability and priority. For tasks with a key,
pages of `ix_tasks_turn` tell which free keys have tasks that are due. Each page begins with another turn, so it skips
the rest of a long line for one key (`key_pages` and `services.workers.key_search`).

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

from orbit.mysql.statement import Statement
from orbit.server.decide.backlog import Kind, Line
from orbit.server.decide.dispatch import PRIORITY_MAX
from orbit.server.records.hints import no_skip_scan
from orbit.server.records.tables import concurrency_permits, tasks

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
KEY_IS_HELD: Final = f"""(SELECT COUNT(held.attempt_id) FROM {concurrency_permits} AS held
                            WHERE held.queue_id = %s AND held.concurrency_key = task.concurrency_key)"""

# The innermost queries of HEADS and LINES read the index in order and stop at their limit. For this, ORDER BY must have
# all columns of the index, because MySQL does not know that the values from the outer query are constant in the inner
# one. With `IS NULL` instead of `<=> NULL`, MySQL 8.4 reads and sorts all waiting tasks all the same.
# OceanBase refuses `due.priority` as a column of the result, with error 5481.
HEADS: Final = Statement(
    f"""
    SELECT able.number - 1, level.number, due.available_at, due.task_id
      FROM {_ABLE}
      CROSS JOIN (VALUES {", ".join(f"ROW({priority})" for priority in range(PRIORITY_MAX + 1))}) AS level (number)
      CROSS JOIN LATERAL (
           SELECT task_id, available_at
             FROM {tasks} FORCE INDEX (ix_tasks_dispatch)
            WHERE {_CAPABLE} AND state = 'WAITING' AND concurrency_key = able.concurrency_key
              AND priority = level.number AND start_before > UTC_TIMESTAMP(6)
            ORDER BY {_ORDER}, task_id
            LIMIT 1) AS due
     WHERE due.available_at <= %s
    """,
    ("capabilities", "queue_id", "now"),
)
"""The first task of each priority for pairs of a capability and a key: the pair's number, priority, time and id."""
DELAYED_TURNS_BEGIN: Final = "CONCAT(TO_SECONDS(UTC_TIMESTAMP(6)), '!')"
"""A bound for `tasks.key_turn`. The turns below it are those of tasks that are due, or will be within this second."""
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


def _edge(value: str, direction: str, condition: str = "TRUE") -> str:
    """Return the subquery for a value of a capability's first or last task without a key."""
    order = ", ".join(f"{column} {direction}" for column in (*_ORDER.split(", "), "task_id"))
    return f"""(SELECT {no_skip_scan(tasks)} {value} FROM {tasks} FORCE INDEX (ix_tasks_dispatch)
                 WHERE {_CAPABLE} AND state = 'WAITING' AND concurrency_key <=> NULL AND {condition}
                 ORDER BY {order} LIMIT 1)"""


class SurveyRow(NamedTuple):
    """A row of SURVEY. The head and the priority are about the tasks without a key, and None if there are none."""

    number: int
    head_text: str | None
    highest_priority: int | None
    keys_due: bool | None
    """Whether a task with a key is not delayed. None if no task has a key."""
    now: datetime

    @property
    def head(self) -> tuple[int, datetime, str] | None:
        """The lowest priority, and the available_at and task_id of the first task in its line."""
        if self.head_text is None:
            return None
        priority, available_at, task_id = self.head_text.split(",")
        return int(priority), datetime.fromisoformat(available_at), task_id

    @property
    def is_busy(self) -> bool:
        """Whether any task waits, due or not."""
        return self.highest_priority is not None or self.keys_due is not None


_HEAD: Final = _edge("CONCAT_WS(',', priority, available_at, task_id)", "ASC", "start_before > UTC_TIMESTAMP(6)")
SURVEY: Final = Statement(
    f"""
    SELECT able.number - 1, {_HEAD}, {_edge("priority", "DESC")}, NULLIF({_FIRST_TURN}, '~') < {DELAYED_TURNS_BEGIN},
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


def _named(kind: Kind) -> dict[str, str]:
    return {"handler": kind[0], "handler_version": kind[1], "payload_version": kind[2]}


def capabilities_text(kinds: Iterable[Kind]) -> str:
    """Return the value for the parameter `capabilities`."""
    return json.dumps([_named(kind) for kind in kinds])


def lines_text(lines: Iterable[Line]) -> str:
    """Return the value for the parameter `lines`."""
    return json.dumps([{**_named(kind), "priority": priority} for kind, priority in lines])


def heads_text(keys: Iterable[tuple[Kind, str]]) -> str:
    """Return the value for the parameter `capabilities` of HEADS."""
    return json.dumps([{**_named(kind), "concurrency_key": key} for kind, key in keys])
