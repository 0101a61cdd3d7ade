"""The SQL statements with which `receiver.core.inbox.store` stores result events, compiled once.

Some are for the *probe*, which tests at the start and during an outage whether the database can commit.

The store must know whether an event has updated its view. It cannot use the row count or LAST_INSERT_ID for that,
because triggers on the tables can change both: an AFTER trigger resets LAST_INSERT_ID, and with a BEFORE UPDATE trigger
that fills a column, an unchanged row counts as changed. Instead, the statement that updates the view fails on purpose
if the event is not newer than the view.
"""

from __future__ import annotations

from typing import Any, Final

from sqlalchemy import ColumnElement, and_, bindparam, case, func, literal_column, select, update
from sqlalchemy.dialects.mysql import insert

from orbit.error_numbers import DATA_OUT_OF_RANGE
from orbit.mysql.rows import RepeatedRow
from orbit.mysql.statement import Statement, bound, compile_statement, same
from receiver.core.records.schema import receiver_inbox, receiver_task_views

NOT_NEWER: Final = DATA_OUT_OF_RANGE
"""The error of ADVANCE_VIEW if the version is not higher than that of the view."""

_NOW: Final[ColumnElement[Any]] = func.utc_timestamp(literal_column("6"))


_INBOX_KEY: Final = ("consumer_name", "queue_id", "event_id")
_VIEW_KEY: Final = ("consumer_name", "queue_id", "task_id")
_views: Final = receiver_task_views.c

INSERT_INBOX: Final = compile_statement(
    insert(receiver_inbox).values(
        **bound(receiver_inbox, *_INBOX_KEY, "event", "event_sha256"),
        applied=literal_column("1"),
        accepted_at=_NOW,
    )
)
"""A duplicate key in this statement, and in no other, means that the event is already stored."""


INSERT_MANY: Final = RepeatedRow(INSERT_INBOX)
"""INSERT_INBOX for many events, in the order of their keys."""

_insert: Final = insert(receiver_task_views).values(
    **bound(receiver_task_views, *_VIEW_KEY, "task_version", "last_event_id", "state", "result"),
    applied_events=literal_column("1"),
    created_at=_NOW,
    updated_at=_NOW,
)
_new: Final = _insert.inserted
# ON DUPLICATE KEY UPDATE uses any unique key, not only the primary key. If somebody has added another unique key, it
# could update the view of another task.
_is_same_view: Final = and_(*(_new[name] == _views[name] for name in _VIEW_KEY))
_is_newer: Final = and_(_new.task_version > _views.task_version, _is_same_view)


def _compile_view_upsert(allowed: ColumnElement[bool]) -> Statement:
    version = case(
        (allowed, _new.task_version),
        # This causes the error: a negative result from an unsigned column is out of range, in every SQL mode that our
        # connections can have. The expression must use a value of the row. MySQL would calculate a constant in advance,
        # and so fail even when it inserts a new view.
        else_=literal_column("-1") - _views.task_version,
    )
    # MySQL assigns from left to right. The version comes first, so that a refused event fails before other assignments.
    return compile_statement(
        _insert.on_duplicate_key_update(
            [
                ("task_version", version),
                ("last_event_id", _new.last_event_id),
                ("state", _new.state),
                ("result", _new.result),
                ("applied_events", _views.applied_events + literal_column("1")),
                ("updated_at", _NOW),
            ]
        )
    )


ADVANCE_VIEW: Final = _compile_view_upsert(_is_newer)
"""Create or update the view. If it succeeds, the view has the event. If it fails with NOT_NEWER, an event was not newer
than its task's view, which must then be read.
"""

ADVANCE_MANY: Final = RepeatedRow(ADVANCE_VIEW)
"""ADVANCE_VIEW for many views, in the order of their keys. Either all of them are updated, or none."""

ADVANCE_UNLESS_SUCCEEDED: Final = RepeatedRow(
    _compile_view_upsert(and_(_is_newer, _views.state != literal_column("'SUCCEEDED'")))
)
"""ADVANCE_MANY for events that the application's handler is about to get. It also fails with NOT_NEWER if a view is
already SUCCEEDED, because a further event of such a task is stored without a call of the handler."""

_EVENTS: Final = and_(
    same(receiver_inbox, "consumer_name", "queue_id"),
    receiver_inbox.c.event_id.in_(bindparam("event_ids", expanding=True)),
)

MARK_STALE: Final = compile_statement(update(receiver_inbox).where(_EVENTS).values(applied=literal_column("0")))

SELECT_ANY_RECORDED: Final = compile_statement(
    select(receiver_inbox.c.event_id)
    .where(same(receiver_inbox, "consumer_name", "queue_id"))
    .with_hint(receiver_inbox, "FORCE INDEX (PRIMARY)", "mysql")
    .order_by(receiver_inbox.c.event_id)
    .limit(bindparam("most"))
)
"""The probe uses one of these rows to test a COMMIT."""

LOCK_IF_FREE: Final = compile_statement(
    select(receiver_inbox.c.event_id).where(same(receiver_inbox, *_INBOX_KEY)).with_for_update(skip_locked=True)
)

WAIT_FOR_INSERT: Final = compile_statement(
    select(receiver_inbox.c.accepted_at).where(same(receiver_inbox, *_INBOX_KEY)).with_for_update(read=True)
)
"""Wait until the session that has inserted an event has committed or rolled back. The time tells which one."""


def _compile_time_shift(microseconds: str) -> Statement:
    moved = receiver_inbox.c.accepted_at + literal_column(f"INTERVAL {microseconds} MICROSECOND")
    return compile_statement(update(receiver_inbox).where(same(receiver_inbox, *_INBOX_KEY)).values(accepted_at=moved))


MOVE_TIME: Final = _compile_time_shift("1")
MOVE_TIME_BACK: Final = _compile_time_shift("-1")
"""MOVE_TIME and MOVE_TIME_BACK together leave the row as it was, but MySQL must write both to its logs. The probe tests
a real COMMIT with them."""

SELECT_MANY: Final = compile_statement(
    select(receiver_inbox.c.event_id, receiver_inbox.c.event_sha256, receiver_inbox.c.applied)
    .where(_EVENTS)
    .with_hint(receiver_inbox, "FORCE INDEX (PRIMARY)", "mysql")
)

SELECT_RECENT: Final = compile_statement(
    select(literal_column("1"))
    .where(
        same(receiver_inbox, "consumer_name", "queue_id"),
        receiver_inbox.c.accepted_at > func.timestampadd(literal_column("MICROSECOND"), bindparam("offset"), _NOW),
    )
    .limit(literal_column("1"))
)

SELECT_VERSIONS: Final = compile_statement(
    select(_views.task_id, _views.task_version, _views.last_event_id, _views.state)
    .where(
        same(receiver_task_views, "consumer_name", "queue_id"),
        _views.task_id.in_(bindparam("task_ids", expanding=True)),
    )
    .with_hint(receiver_task_views, "FORCE INDEX (PRIMARY)", "mysql")
    .with_for_update()
)

SELECT_EARLIER_VERSIONS: Final = Statement(
    "SELECT task_id, task_version, last_event_id, state FROM receiver_task_views FORCE INDEX (PRIMARY)"
    " WHERE consumer_name IN (%s) AND queue_id = %s AND task_id IN (%s) ORDER BY task_version LOCK IN SHARE MODE",
    ("names", "queue_id", "task_ids"),
)
"""Read the views under the names that the receiver had before it was renamed, to find events that its handler has
already got. The shared lock waits for a COMMIT under an old name that may still be in progress."""
