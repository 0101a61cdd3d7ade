"""The query for the next tasks with a concurrency key. `services.workers.key_search` sends it. It takes no locks.

Of the tasks with the same key, only one may run at a time. The query reads a limited *page* of waiting tasks for each
capability (a handler with its versions), and returns only the few that matter to a claim.

A page follows the index `ix_tasks_turn`, which is sorted by `tasks.key_turn`. A *turn* is a value of that column: the
key, behind the second in which the task is due if it was delayed. The next page begins after the last turn of this one,
so it skips the rest of a long line for one key.

The query is one WITH statement. Each of its parts is a constant below, and reads an earlier one:

    page_rows -> due_tasks -> ranked_in_key -> first_two_of_key -> ranked_in_group -> the best tasks
    page_rows -> ranked_from_page_end -> a summary of each page

For example, a page has the due tasks a1 and a2 with the key "a", and b1, b2 and b3 with the key "b", each in the order
of their line. A running attempt holds "a", and "b" is free. With `count=2`, the result is:

    task    ahead  holder        last_turn  in_page  in_last_turn
    b1      0      NULL          NULL       0        0             can start now
    a1      1      a's worker    NULL       0        0             is next after the running attempt
    b2      1      NULL          NULL       0        0             is next after b1
    any b   0      NULL          "0 b"      5        3             the page's summary

a2 and b3 are left out, because two others get their key before them.
"""
# ruff: noqa: S608 - only constants are formatted

from __future__ import annotations

from collections.abc import Sequence
from datetime import datetime
from functools import lru_cache
from typing import Final, NamedTuple

from orbit.mysql.statement import Statement, with_names
from orbit.server.decide.backlog import Kind
from orbit.server.decide.dispatch import AGE_S, PRIORITY_MAX
from orbit.server.records.searches import DELAYED_TURNS_BEGIN, KEY_IS_HELD
from orbit.server.records.tables import attempts, concurrency_permits, tasks, worker_instances


class KeyPage(NamedTuple):
    """A request for the `size` tasks with keys of one capability that follow the turn `after`.

    A worker can divide its capabilities into groups, such as Celery's queues. `group` is the number of this one's.
    """

    kind: Kind
    group: int
    after: str
    size: int


class KeyRow(NamedTuple):
    """A row of the result: one of the best tasks, or the summary of a page. Pages are numbered from 0.

    For one of the best tasks, `ahead` counts the attempts and tasks that get its key before it. `holder` is the digest
    of the hello of the worker that has the key, if one has it. `last_turn` is None, and the two counts are 0.

    A summary has the page's `last_turn`, the numbers of tasks in the page and in that turn, and one task of that turn.
    Its `ahead` only counts the attempt that holds this task's key, and its `holder` is None. An empty page has no rows.
    """

    page_number: int
    task_id: str
    key: str
    priority: int
    available_at: datetime
    ahead: int
    holder: str | None
    last_turn: str | None
    in_page: int
    in_last_turn: int

    @property
    def is_summary(self) -> bool:
        """Whether this is the summary of a page."""
        return self.in_page > 0


# Two subqueries about the key of the row with the alias `task`: how many attempts hold it (0 or 1), and which worker.
_ATTEMPTS_HOLDING_KEY: Final = KEY_IS_HELD.replace("%s", "$queue_id")
_WORKER_HOLDING_KEY: Final = f"""
    (SELECT worker.registration_sha256 FROM {concurrency_permits} AS held
       STRAIGHT_JOIN {attempts} AS attempt FORCE INDEX (PRIMARY) ON attempt.attempt_id = held.attempt_id
       STRAIGHT_JOIN {worker_instances} AS worker FORCE INDEX (PRIMARY) ON worker.instance_id = attempt.instance_id
      WHERE held.queue_id = $queue_id AND held.concurrency_key = task.concurrency_key)"""

_BEST_FIRST: Final = "ORDER BY aged_priority DESC, available_at, task_id"


def _page_rows(page_count: int) -> str:
    """Return the SQL that reads all pages. The names of a page's parameters end with its number."""
    selects = [
        f"""
        SELECT {number} AS page_number, $group_{number} AS group_number,
               task_id, concurrency_key, priority, available_at, start_before, key_turn
          FROM {tasks} FORCE INDEX (ix_tasks_turn)
         WHERE queue_id = $queue_id AND handler = $handler_{number}
           AND handler_version = $handler_version_{number} AND payload_version = $payload_version_{number}
           AND key_turn > $after_{number} AND key_turn < {DELAYED_TURNS_BEGIN}
         ORDER BY key_turn, task_id
         LIMIT $size_{number}"""
        for number in range(page_count)
    ]
    if page_count == 1:  # OceanBase refuses two pairs of parentheses around a single query
        return selects[0]
    return " UNION ALL ".join(f"({select})" for select in selects)


_DUE_TASKS: Final = f"""
    SELECT page_rows.*,
           LEAST({PRIORITY_MAX}, priority + TIMESTAMPDIFF(SECOND, available_at, $now) DIV {AGE_S}) AS aged_priority
      FROM page_rows WHERE available_at <= $now AND start_before > UTC_TIMESTAMP(6)"""
"""The tasks that could start now but for their keys, each with the priority that it has reached by waiting."""

_RANKED_IN_KEY: Final = f"""
    SELECT due_tasks.*, ROW_NUMBER() OVER (PARTITION BY concurrency_key {_BEST_FIRST}) AS place_in_key
      FROM due_tasks"""
"""The same tasks, each with its place in the line for its key. The first has place 1."""

_FIRST_TWO_OF_KEY: Final = f"""
    SELECT task.*, place_in_key - 1 + {_ATTEMPTS_HOLDING_KEY} AS ahead
      FROM ranked_in_key AS task WHERE place_in_key <= 2"""
"""The first two of each line. `ahead` is 0 for a task that can take its key now, and 1 for the one that is next."""

_RANKED_IN_GROUP: Final = f"""
    SELECT first_two_of_key.*, ROW_NUMBER() OVER (PARTITION BY group_number, ahead {_BEST_FIRST}) AS place_in_group
      FROM first_two_of_key"""
"""The same tasks, each with its place among those of its group that have the same `ahead`.

They are ranked apart, so that tasks which must wait cannot crowd out those which can start.
"""

_RANKED_FROM_PAGE_END: Final = """
    SELECT page_rows.*, ROW_NUMBER() OVER backwards AS place_from_end, COUNT(*) OVER backwards AS in_last_turn,
           COUNT(*) OVER (PARTITION BY page_number) AS in_page
      FROM page_rows WINDOW backwards AS (PARTITION BY page_number ORDER BY key_turn DESC)"""
"""All rows that were read, numbered from the end of their page.

A count over an ordered window includes the rows that tie with the current one. So in the row with place 1,
`in_last_turn` is the number of tasks in the page's last turn.
"""

# The two halves of the result. Both have the columns of KeyRow.
_BEST_TASKS: Final = f"""
    SELECT page_number, task_id, concurrency_key, priority, available_at,
           ahead, {_WORKER_HOLDING_KEY} AS holder,
           NULL AS last_turn, 0 AS in_page, 0 AS in_last_turn
      FROM ranked_in_group AS task WHERE ahead <= 1 AND place_in_group <= $count"""
"""For each group, the first `count` tasks that can start, and the first `count` that are next in line."""

_PAGE_SUMMARIES: Final = f"""
    SELECT page_number, task_id, concurrency_key, priority, available_at,
           {_ATTEMPTS_HOLDING_KEY} AS ahead, NULL AS holder,
           key_turn AS last_turn, in_page, in_last_turn
      FROM ranked_from_page_end AS task WHERE place_from_end <= 1"""
"""One row for each page, which tells the caller whether the page was full, and where the next one begins."""


@lru_cache(maxsize=64)
def _statement(page_count: int) -> Statement:
    return with_names(
        f"""
        WITH page_rows AS ({_page_rows(page_count)}),
             due_tasks AS ({_DUE_TASKS}),
             ranked_in_key AS ({_RANKED_IN_KEY}),
             first_two_of_key AS ({_FIRST_TWO_OF_KEY}),
             ranked_in_group AS ({_RANKED_IN_GROUP}),
             ranked_from_page_end AS ({_RANKED_FROM_PAGE_END})
        {_BEST_TASKS}
        UNION ALL
        {_PAGE_SUMMARIES}
        """
    )


def key_pages_query(
    queue_id: str, pages: Sequence[KeyPage], count: int, now: datetime
) -> tuple[Statement, dict[str, str | int | datetime]]:
    """Return the query for each group's first `count` tasks whose keys are free, and as many that are next in line.

    `pages` must not be empty. The rows are `KeyRow`s; the module's docstring has an example.
    """
    parameters: dict[str, str | int | datetime] = {"queue_id": queue_id, "count": count, "now": now}
    for number, page in enumerate(pages):
        handler, handler_version, payload_version = page.kind
        parameters[f"handler_{number}"] = handler
        parameters[f"handler_version_{number}"] = handler_version
        parameters[f"payload_version_{number}"] = payload_version
        parameters[f"group_{number}"] = page.group
        parameters[f"after_{number}"] = page.after
        parameters[f"size_{number}"] = page.size
    return _statement(len(pages)), parameters
