"""The SQL for attempts, their receipts, evidence and permits, compiled once.

`ledger` describes the order of locks. Claims and the sweeper skip locked tasks, so they never wait for them.
"""

from __future__ import annotations

from typing import Any, Final

from sqlalchemy import (
    ColumnClause,
    Select,
    and_,
    bindparam,
    delete,
    func,
    insert,
    literal_column,
    select,
    union_all,
    update,
)
from sqlalchemy.dialects.mysql import insert as upsert

from orbit.mysql.rows import InsertRows, UpdateRows
from orbit.mysql.statement import compile_statement
from orbit.protocol.worker.attempt import AttemptState
from orbit.server.records.ledger import NEEDED
from orbit.server.records.tables import (
    attempts,
    concurrency_permits,
    evidence,
    queue_starts,
    tasks,
    worker_instances,
    worker_receipts,
)

_A: Final = attempts.c
_R: Final = worker_receipts.c
_T: Final = tasks.c
NOW: Final[ColumnClause[Any]] = literal_column("UTC_TIMESTAMP(6)")
"""The database's time at the start of the statement."""

OPEN: Final = _A.state.in_([literal_column("'LEASED'"), literal_column("'RUNNING'")])
"""Attempts that have not ended, even if their lease has expired."""

# For commands: the attempt, its task, and the newest session of its instance, which a subquery does not lock.
_LEASE_FACTS: Final = (
    *NEEDED,
    _T.state.label("task_state"),
    _T.queue_id,
    _T.recovery_safety,
    _T.retry_initial_delay_ms,
    _T.retry_max_delay_ms,
    _T.attempt_timeout_ms,
    _T.deadline_at,
    _T.latest_start_at,
    _A.attempt_id,
    _A.instance_id,
    _A.epoch,
    _A.state.label("attempt_state"),
    _A.lease_secret_sha256,
    _A.lease_until,
    _A.timeout_at,
    _A.started_at,
    _A.concurrency_key,
    select(worker_instances.c.revision)
    .where(worker_instances.c.instance_id == _A.instance_id)
    .correlate(attempts)
    .scalar_subquery()
    .label("revision"),
    NOW.label("now"),
)
COLUMNS: Final = tuple(column.key for column in _LEASE_FACTS)
"""The column names of READ and the LOCK_ statements."""

_ONE: Final = (
    select(*_LEASE_FACTS)
    .select_from(tasks)
    .join(attempts, _A.task_id == _T.task_id)
    .where(_T.task_id == bindparam("task_id"), _A.attempt_id == bindparam("attempt_id"))
)
READ: Final = compile_statement(_ONE)
LOCK_BOTH: Final = compile_statement(_ONE.with_for_update())
LOCK_ATTEMPT: Final = compile_statement(_ONE.with_for_update(of=attempts))
"""OceanBase also locks the task, and does so first, as the order of locks demands."""
_SEVERAL: Final = (
    select(*_LEASE_FACTS)
    .select_from(attempts)
    .join(tasks, _T.task_id == _A.task_id)
    .with_hint(attempts, "FORCE INDEX (PRIMARY)", "mysql")
    # Without the tasks' ids, OceanBase may read all tasks for a hash join.
    .where(_A.attempt_id.in_(bindparam("attempt_ids", expanding=True)))
    .where(_T.task_id.in_(bindparam("task_ids", expanding=True)))
)
LOCK_FREE: Final = compile_statement(_SEVERAL.with_for_update(skip_locked=True))
"""Several attempts with their tasks, without those that another transaction has locked."""
LOCK_FREE_ATTEMPTS: Final = compile_statement(_SEVERAL.with_for_update(of=attempts, skip_locked=True))
LOCK_NEWEST: Final = compile_statement(
    select(*_LEASE_FACTS)
    .select_from(tasks)
    .join(attempts, and_(_A.task_id == _T.task_id, _A.epoch == _T.attempt_count))
    .where(_T.task_id == bindparam("task_id"))
    .with_for_update()
)
"""The current attempt of a task."""
LOCK_LAPSED: Final = compile_statement(_ONE.with_for_update(skip_locked=True))
"""For the sweeper: returns no row if another transaction has locked it."""

RECEIPTS: Final = compile_statement(
    select(_R.instance_id, _R.message_id, _R.content_sha256, _R.receipt).where(
        _R.instance_id.in_(bindparam("instance_ids", expanding=True)),
        _R.message_id.in_(bindparam("message_ids", expanding=True)),
    )
)
RECEIPT_OF_REPORT: Final = compile_statement(
    select(worker_receipts.c.receipt)
    .where(
        worker_receipts.c.attempt_id == bindparam("attempt_id"),
        worker_receipts.c.report_sha256 == bindparam("report_sha256"),
    )
    # Prefer receipts with APPLIED to those with EVIDENCE_ONLY, because the first report may have arrived before the
    # start.
    .order_by(func.json_value(worker_receipts.c.receipt, literal_column("'$.disposition'")))
    .limit(literal_column("1"))
)
_STARTED: Final = (
    *_LEASE_FACTS,
    _T.handler_version,
    _T.payload_version,
    _T.payload,
    _T.priority,
    _A.concurrency_token,
    _R.receipt,
)
STARTED_COLUMNS: Final = tuple(column.key for column in _STARTED)
STARTED: Final = compile_statement(
    select(*_STARTED)
    .select_from(worker_receipts)
    .join(attempts, _A.attempt_id == _R.attempt_id)
    .join(tasks, _T.task_id == _A.task_id)
    .where(_R.instance_id == bindparam("instance_id"), _R.message_id == bindparam("message_id"))
)
"""The receipt of a start, with all that a worker needs to run its task."""
INSERT_RECEIPTS: Final = InsertRows(
    worker_receipts,
    ("instance_id", "attempt_id", "message_id", "content_sha256", "report_sha256", "receipt"),
    {"created_at": "UTC_TIMESTAMP(6)"},
)
INSERT_EVIDENCE: Final = compile_statement(insert(evidence))
EVIDENCE_COUNT: Final = compile_statement(
    select(func.count()).select_from(evidence).where(evidence.c.attempt_id == bindparam("attempt_id"))
)

INSERT_ATTEMPTS: Final = InsertRows(
    attempts,
    (
        "attempt_id",
        "task_id",
        "queue_id",
        "instance_id",
        "epoch",
        "state",
        "lease_secret_sha256",
        "node",
        "leased_at",
        "started_at",
        "timeout_at",
        "lease_until",
        "concurrency_key",
        "concurrency_token",
    ),
)
ENDED: Final = (
    "ended_at",
    "outcome",
    "error_code",
    "result",
    "retryable",
    "decision",
    "delay_ms",
    "next_available_at",
)
"""The columns of an attempt that only get a value at its end."""
CHANGE_ATTEMPTS: Final = UpdateRows(
    attempts, "attempt_id", ("state", "started_at", "timeout_at", "lease_until", *ENDED)
)
RENEW_ATTEMPTS: Final = UpdateRows(attempts, "attempt_id", ("lease_until",))

# Permits.
_PERMIT: Final = concurrency_permits.c
_ASKED: Final = upsert(concurrency_permits).values(
    queue_id=bindparam("queue_id"),
    concurrency_key=bindparam("concurrency_key"),
    attempt_id=bindparam("attempt_id"),
    token=literal_column("1"),
    updated_at=NOW,
)
TAKE_PERMIT: Final = compile_statement(
    # MySQL assigns from left to right, so the token still sees the old holder.
    _ASKED.on_duplicate_key_update(
        [
            ("token", _PERMIT.token + _PERMIT.attempt_id.is_(None)),
            ("attempt_id", func.coalesce(_PERMIT.attempt_id, _ASKED.inserted.attempt_id)),
            ("updated_at", NOW),
        ]
    )
)
"""Take the permit of a key for an attempt, unless another attempt has it. PERMIT returns the current holder."""
TOKEN_FLOOR: Final = " floor"  # noqa: S105 - no secret
"""The key of a row with the highest token of the permits that were removed. No task's key has a blank."""
_FLOOR: Final = concurrency_permits.alias("removed").c
PERMIT: Final = compile_statement(
    select(
        _PERMIT.attempt_id,
        _PERMIT.token,
        select(_FLOOR.token)
        .where(_FLOOR.queue_id == bindparam("queue_id"), _FLOOR.concurrency_key == literal_column(f"'{TOKEN_FLOOR}'"))
        .scalar_subquery(),
    ).where(_PERMIT.queue_id == bindparam("queue_id"), _PERMIT.concurrency_key == bindparam("concurrency_key"))
)
SET_TOKEN: Final = compile_statement(
    update(concurrency_permits)
    .where(_PERMIT.queue_id == bindparam("the_queue_id"), _PERMIT.concurrency_key == bindparam("the_key"))
    .values(token=bindparam("token"))
)
RELEASE_PERMIT: Final = compile_statement(
    update(concurrency_permits)
    .where(
        _PERMIT.queue_id == bindparam("the_queue_id"),
        _PERMIT.concurrency_key == bindparam("the_key"),
        _PERMIT.attempt_id == bindparam("the_attempt_id"),
    )
    .values(attempt_id=None, updated_at=NOW)
)

# Starts in a window.
COUNT_STARTS: Final = compile_statement(
    upsert(queue_starts)
    .values(queue_id=bindparam("queue_id"), window_start=bindparam("window_start"), starts=bindparam("starts"))
    .on_duplicate_key_update(starts=queue_starts.c.starts + bindparam("starts"))
)
UNCOUNT_STARTS: Final = compile_statement(
    update(queue_starts)
    .where(queue_starts.c.queue_id == bindparam("the_queue_id"), queue_starts.c.window_start == bindparam("the_window"))
    .values(starts=queue_starts.c.starts - bindparam("starts"))
)
STARTS: Final = compile_statement(
    select(queue_starts.c.starts).where(
        queue_starts.c.queue_id == bindparam("queue_id"), queue_starts.c.window_start == bindparam("window_start")
    )
)
FORGET_WINDOWS: Final = compile_statement(
    delete(queue_starts).where(
        and_(queue_starts.c.queue_id == bindparam("queue_id"), queue_starts.c.window_start < bindparam("window_start"))
    )
)


# For the sweeper.
def _leases_over(state: AttemptState) -> Select[Any]:
    return (
        select(attempts.c.queue_id, attempts.c.task_id, attempts.c.attempt_id)
        .with_hint(attempts, "FORCE INDEX (ix_attempts_lease)", "mysql")
        .where(attempts.c.state == literal_column(f"'{state.value}'"), attempts.c.lease_until <= NOW)
        .order_by(attempts.c.lease_until)
        .limit(bindparam("batch"))
    )


LEASES_OVER: Final = compile_statement(union_all(_leases_over(AttemptState.LEASED), _leases_over(AttemptState.RUNNING)))
OVERDUE: Final = compile_statement(
    select(tasks.c.queue_id, tasks.c.task_id)
    .with_hint(tasks, "FORCE INDEX (ix_tasks_overdue)", "mysql")
    .where(tasks.c.state == literal_column("'WAITING'"), tasks.c.start_before <= NOW)
    .order_by(tasks.c.start_before)
    .limit(bindparam("batch"))
)
OVERDUE_TASK: Final = (*NEEDED, tasks.c.deadline_at, tasks.c.latest_start_at)
LOCK_OVERDUE: Final = compile_statement(
    select(*OVERDUE_TASK)
    .where(tasks.c.task_id == bindparam("task_id"), tasks.c.state == literal_column("'WAITING'"))
    .with_for_update(skip_locked=True)
)
