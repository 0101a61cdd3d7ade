"""Orbit's tables in SQLAlchemy Core, which the queries use. `migrations/` creates the tables.

Identifiers are 32 hexadecimal digits in columns with a binary collation. Times are DATETIME(6) in UTC from the
database's clock. Documents are MEDIUMTEXT with their exact text. There are no foreign keys, because their automatic
locks on parent rows would break the order of locks, which `ledger` describes. They are also not needed, because only
`ledger` writes these rows.
"""

from __future__ import annotations

from typing import Final

from sqlalchemy import (
    BigInteger,
    Boolean,
    Column,
    Index,
    Integer,
    MetaData,
    SmallInteger,
    String,
    Table,
    Text,
    UniqueConstraint,
    text,
)
from sqlalchemy.dialects.mysql import BIGINT, DATETIME, INTEGER, MEDIUMTEXT, TINYINT

from orbit.server.records.columns import (
    OPTIONS,
    derived_column,
    digest_column,
    id_column,
    label_id_hash,
    time_column,
    time_key,
    trace_column,
)
from orbit.server.records.layout import table_name

metadata: Final = MetaData()

applications: Final = Table(
    table_name("applications"),
    metadata,
    id_column("application_id", primary_key=True),
    Column("name", String(64), nullable=False, unique=True),
    time_column("created_at"),
    **OPTIONS,
)
namespaces: Final = Table(
    table_name("namespaces"),
    metadata,
    id_column("namespace_id", primary_key=True),
    Column("name", String(64), nullable=False, unique=True),
    time_column("created_at"),
    **OPTIONS,
)
queues: Final = Table(
    table_name("queues"),
    metadata,
    id_column("queue_id", primary_key=True),
    id_column("namespace_id"),
    Column("environment", String(64), nullable=False),
    Column("name", String(64), nullable=False),
    # Settings of an operator. While paused, no tasks are assigned. The others limit unfinished attempts and starts.
    Column("paused", Boolean, nullable=False, server_default=text("0")),
    Column("concurrency_limit", INTEGER(unsigned=True), nullable=True),
    Column("start_limit", INTEGER(unsigned=True), nullable=True),
    Column("start_window_ms", INTEGER(unsigned=True), nullable=True),
    # The number of its subscriptions. It shows whether a list of them, read with this row's lock, is complete.
    Column("subscriptions", INTEGER(unsigned=True), nullable=False, server_default=text("0")),
    # Finished tasks are removed after this time. NULL: never.
    Column("retention_days", INTEGER(unsigned=True), nullable=True),
    time_column("created_at"),
    # An application can divide its tasks into queues of its own, such as Celery's; see `decide.queue_names`. JSON.
    Column("paused_names", MEDIUMTEXT, nullable=True),
    Column("kinds_by_name", MEDIUMTEXT, nullable=True),
    UniqueConstraint("namespace_id", "environment", "name", name="uq_queues_name"),
    **OPTIONS,
)
credentials: Final = Table(
    table_name("credentials"),
    metadata,
    id_column("credential_id", primary_key=True),
    id_column("application_id"),
    id_column("namespace_id"),
    id_column("queue_id"),
    digest_column("token_sha256"),
    Column("permissions", String(512), nullable=False),  # names separated by single blanks
    time_column("created_at"),
    time_column("revoked_at", nullable=True),  # can be in the future: until then, the credential is valid
    UniqueConstraint("token_sha256", name="uq_credentials_token"),
    **OPTIONS,
)
tasks: Final = Table(
    table_name("tasks"),
    metadata,
    id_column("task_id", primary_key=True),
    id_column("namespace_id"),
    id_column("application_id"),
    id_column("queue_id"),
    # The producer's request. It never changes.
    Column("handler", String(128), nullable=False),
    Column("handler_version", String(64), nullable=False),
    Column("payload_version", String(64), nullable=False),
    Column("payload", MEDIUMTEXT, nullable=False),
    Column("recovery_safety", String(16), nullable=False),
    Column("task_timeout_ms", BigInteger, nullable=False),
    time_column("latest_start_at", nullable=True),
    Column("retry_max_attempts", Integer, nullable=False),
    Column("retry_initial_delay_ms", BigInteger, nullable=False),
    Column("retry_max_delay_ms", BigInteger, nullable=False),
    Column("attempt_timeout_ms", BigInteger, nullable=False),
    Column("priority", SmallInteger, nullable=False),
    Column("concurrency_key", String(128), nullable=True),
    id_column("retry_of", nullable=True),
    trace_column("trace_context"),
    Column("operation_key", String(128), nullable=True),  # a manual retry has that of its first task
    Column("labels", MEDIUMTEXT, nullable=True),  # canonical JSON
    # The current state. Only the ledger writes these columns.
    Column("state", String(16, collation="ascii_bin"), nullable=False),
    Column("version", BIGINT(unsigned=True), nullable=False),
    Column("attempt_count", Integer, nullable=False),
    Column("effect_uncertain", Boolean, nullable=False),
    Column("result", MEDIUMTEXT, nullable=True),
    Column("error_code", String(64), nullable=True),
    time_column("available_at"),
    time_column("deadline_at"),
    time_column("cancel_requested_at", nullable=True),
    time_column("created_at"),
    time_column("updated_at"),
    time_column("completed_at", nullable=True),
    # No attempt may start after this time: the earlier one of the deadline and the latest start.
    derived_column(
        "start_before",
        DATETIME(fsp=6),
        "LEAST(deadline_at, COALESCE(latest_start_at, deadline_at))",
        nullable=False,
    ),
    # Sorts waiting tasks with a key: first those without a delay, by key, and then the others, by the second in which
    # they are due. All other tasks come last and share one value, so their changes do not touch the index.
    derived_column(
        "key_turn",
        String(144),
        "IF(state = 'WAITING' AND concurrency_key IS NOT NULL,"
        " CONCAT(IF(available_at > updated_at, TO_SECONDS(available_at), 0), ' ', concurrency_key), '~')",
    ),
    # This is part of the request, but MySQL 8.0.28 can only add the last column without copying the table.
    Column("outbox_row", String(128), nullable=True),
    Index("ix_tasks_turn", "queue_id", "handler", "handler_version", "payload_version", "key_turn"),
    # For lists of tasks by state, the longest in the state first.
    Index("ix_tasks_listed", "queue_id", "application_id", "state", "updated_at"),
    Index("ix_tasks_key", "operation_key"),
    Index("ix_tasks_label_id", text(f"({label_id_hash('labels')})")),
    Index("ix_tasks_overdue", "state", "start_before"),
    # For tasks with the same capability, key and priority, the oldest is always assigned first.
    Index(
        "ix_tasks_dispatch",
        "queue_id",
        "state",
        "handler",
        "handler_version",
        "payload_version",
        "concurrency_key",
        "priority",
        "available_at",
    ),
    **OPTIONS,
)
operations: Final = Table(
    # Receipts of HTTP operations, by the caller's Idempotency-Key.
    table_name("operations"),
    metadata,
    id_column("namespace_id", primary_key=True),
    id_column("application_id", primary_key=True),
    Column("kind", String(32, collation="ascii_bin"), primary_key=True),
    Column("operation_key", String(128), primary_key=True),
    digest_column("content_sha256"),
    id_column("resource_id"),
    time_column("created_at"),
    Index("ix_operations_resource", "resource_id"),
    **OPTIONS,
)
kept_keys: Final = Table(
    # What stays of an operation key when its task is removed; see `decide.kept_keys`.
    # A schedule's own tasks share one row; see `services.removed_occurrences`.
    table_name("kept_keys"),
    metadata,
    Column("key_digest", String(32, collation="ascii_bin"), primary_key=True),
    Column("payload_digest", String(16, collation="ascii_bin"), nullable=False),
    id_column("queue_id"),
    id_column("task_id"),
    Column("succeeded", Boolean, nullable=False),
    time_column("submitted_at"),
    time_column("first_submitted_at", nullable=True),  # only in such a row, whose other columns are the last task's
    **OPTIONS,
)
events: Final = Table(
    table_name("events"),
    metadata,
    id_column("event_id", primary_key=True),
    id_column("queue_id"),
    id_column("task_id"),
    Column("task_version", BIGINT(unsigned=True), nullable=False),
    Column("event_type", String(32, collation="ascii_bin"), nullable=False),
    Column("event", MEDIUMTEXT, nullable=False),  # the canonical text that all deliveries have
    trace_column("trace_context"),  # a copy of the task's
    time_column("occurred_at"),
    UniqueConstraint("task_id", "task_version", name="uq_events_version"),
    **OPTIONS,
)
subscriptions: Final = Table(
    table_name("subscriptions"),
    metadata,
    id_column("subscription_id", primary_key=True),
    id_column("namespace_id"),
    id_column("application_id"),
    id_column("queue_id"),
    Column("event_types", String(512, collation="ascii_bin"), nullable=False),  # names separated by single blanks
    Column("enabled", Boolean, nullable=False),
    Column("window_size", Integer, nullable=False),
    Column("attempt_budget", Integer, nullable=False),
    time_column("created_at"),
    time_column("updated_at"),
    Column("binding", String(512, collation="ascii_bin"), nullable=True),  # JSON
    Column("earlier_names", Text),  # separated by single blanks; see `decide.subscription`
    # NULL while it is open. The other two are what it had when it was closed; see `decide.gap`.
    time_column("closed_at", nullable=True),
    Column("closed_key", String(128)),  # the operation key of its creation
    time_column("unfinished_since", nullable=True),  # the creation of its oldest unfinished delivery
    Index("ix_subscriptions_queue", "queue_id"),
    Index("ix_subscriptions_open", "queue_id", text("(SIGN(attempt_budget))")),
    Index("ix_subscriptions_owner", "namespace_id", "application_id", "created_at"),
    **OPTIONS,
)
subscription_gaps: Final = Table(
    # The times in which a subscription may have missed results. The columns are those of `decide.gap.Gap`.
    table_name("subscription_gaps"),
    metadata,
    id_column("subscription_id", primary_key=True),
    Column("number", BIGINT(unsigned=True), primary_key=True, autoincrement=False),
    Column("kind", String(16, collation="ascii_bin"), nullable=False),
    time_column("missed_since"),
    time_column("missed_until"),
    id_column("closed_id", nullable=True),
    time_column("ended_at", nullable=True),
    Column("ending", String(16, collation="ascii_bin")),
    **OPTIONS,
)
deliveries: Final = Table(
    table_name("deliveries"),
    metadata,
    # The order of creation and of delivery. The public id is delivery_id.
    Column("delivery_no", BIGINT(unsigned=True), primary_key=True, autoincrement=True),
    id_column("delivery_id"),
    id_column("subscription_id"),
    id_column("event_id"),
    Column("state", String(16, collation="ascii_bin"), nullable=False),
    Column("attempts", INTEGER(unsigned=True), nullable=False),
    Column("attempt_budget", INTEGER(unsigned=True), nullable=False),
    Column("epoch", BIGINT(unsigned=True), nullable=False),  # 0 before the first lease
    id_column("consumer_id", nullable=True),  # the consumer with the newest lease
    # How this consumer released the delivery; see `decide.delivery.Spent`.
    Column("spent", TINYINT(1), nullable=False, server_default=text("0")),
    digest_column("lease_secret_sha256", nullable=True),
    time_column("lease_until", nullable=True),
    time_column("acked_at", nullable=True),
    time_column("created_at"),
    time_column("updated_at"),
    # Divides PENDING in `ix_deliveries_claim`, which lists by state read. `phase` says what is in the window.
    derived_column(
        "in_window",
        TINYINT(1),
        "state IN ('LEASED', 'EXPIRED') OR (state = 'PENDING' AND attempts > 0)",
        nullable=False,
    ),
    Column("cause", String(200)),  # a consumer's text, from the last release with a delay that had one
    # See `decide.delivery.Phase`.
    derived_column(
        "phase",
        TINYINT(),
        "CASE state WHEN 'LEASED' THEN IF(spent > 1, 4, 2) WHEN 'PENDING' THEN"
        " IF(spent > 1 OR (cause IS NOT NULL AND lease_until IS NULL), 5, IF(attempts > 0, 3, 0))"
        " WHEN 'EXPIRED' THEN 1 END",
    ),
    Column("held_epoch", BIGINT(unsigned=True)),  # it was held for a replay in this epoch; see `decide.recording`
    # A DISCARDED delivery has one of these: a closing has given it up, or a person.
    time_column("missed_at", nullable=True),
    time_column("discarded_at", nullable=True),
    # A consumer has said that a person gave up the event. If the delivery is ACKED, it was stored after that.
    Column("discard_reported", Boolean, nullable=False, server_default=text("0")),
    UniqueConstraint("delivery_id", name="uq_deliveries_id"),
    UniqueConstraint("subscription_id", "event_id", name="uq_deliveries_event"),
    Index("ix_deliveries_claim", "subscription_id", "in_window", "state", "delivery_no"),
    Index("ix_deliveries_phase", "subscription_id", "phase", "delivery_no"),
    Index("ix_deliveries_lease", "state", "lease_until"),
    **OPTIONS,
)


attempts: Final = Table(
    table_name("attempts"),
    metadata,
    id_column("attempt_id", primary_key=True),
    id_column("task_id"),
    id_column("queue_id"),
    id_column("instance_id"),
    Column("epoch", BIGINT(unsigned=True), nullable=False),  # the task's n-th attempt
    Column("state", String(8, collation="ascii_bin"), nullable=False),
    digest_column("lease_secret_sha256"),
    Column("node", String(64), nullable=False),
    time_column("leased_at"),
    time_column("lease_until"),
    time_column("started_at", nullable=True),
    time_column("timeout_at", nullable=True),  # fixed at the start; a renewal cannot extend it
    time_column("ended_at", nullable=True),
    Column("outcome", String(16, collation="ascii_bin"), nullable=True),
    Column("error_code", String(64), nullable=True),
    Column("result", MEDIUMTEXT, nullable=True),
    Column("retryable", Boolean, nullable=True),
    Column("decision", String(32, collation="ascii_bin"), nullable=True),
    Column("delay_ms", BigInteger, nullable=True),
    time_column("next_available_at", nullable=True),
    Column("concurrency_key", String(128), nullable=True),
    Column("concurrency_token", BIGINT(unsigned=True), nullable=True),
    UniqueConstraint("task_id", "epoch", name="uq_attempts_epoch"),
    Index("ix_attempts_lease", "state", "lease_until"),
    Index("ix_attempts_queue", "queue_id", "state"),
    Index("ix_attempts_instance", "instance_id", "state"),
    **OPTIONS,
)
evidence: Final = Table(
    # Reports that arrived after the attempt had lost its lease. They are for people and do not change the task.
    table_name("evidence"),
    metadata,
    id_column("attempt_id", primary_key=True),
    id_column("message_id", primary_key=True),
    Column("outcome", String(16, collation="ascii_bin"), nullable=False),
    Column("error_code", String(64), nullable=True),
    Column("result", MEDIUMTEXT, nullable=True),
    digest_column("result_sha256", nullable=True),  # instead of the result, after the attempt's first reports
    Column("retryable", Boolean, nullable=False),
    time_column("received_at"),
    **OPTIONS,
)
worker_receipts: Final = Table(
    # Receipts of worker messages, by instance and message id.
    table_name("worker_receipts"),
    metadata,
    id_column("instance_id", primary_key=True),
    id_column("attempt_id"),
    id_column("message_id", primary_key=True),
    digest_column("content_sha256"),
    digest_column("report_sha256", nullable=True),  # only for finish: finds the same report with another id
    Column("receipt", MEDIUMTEXT, nullable=False),
    time_column("created_at"),
    Index("ix_worker_receipts_report", "attempt_id", "report_sha256"),
    **OPTIONS,
)
worker_instances: Final = Table(
    table_name("worker_instances"),
    metadata,
    id_column("instance_id", primary_key=True),
    # Values from the first hello, which never change.
    id_column("namespace_id"),
    id_column("application_id"),
    id_column("credential_id"),
    id_column("queue_id"),
    digest_column("secret_sha256"),
    digest_column("registration_sha256"),
    Column("capacity_max", INTEGER(unsigned=True), nullable=False),
    Column("cancellation_notifications", Boolean, nullable=False),
    Column("concurrency_keys", Boolean, nullable=False),
    # The newest session. It replaces all earlier ones.
    Column("revision", BIGINT(unsigned=True), nullable=False),
    time_column("session_until"),
    Column("node", String(64), nullable=False),
    Column("sequence", BIGINT(unsigned=True), nullable=False),  # 0 before the session's first capacity
    Column("capacity", INTEGER(unsigned=True), nullable=False),
    Column("drain", Boolean, nullable=False),
    time_column("created_at"),
    time_column("updated_at"),
    # NULL until the worker describes itself, which it need not do.
    Column("name", String(255), nullable=True),
    Column("host", String(255), nullable=True),
    Column("pid", INTEGER(unsigned=True), nullable=True),
    Column("queue_names", MEDIUMTEXT, nullable=True),  # a JSON list of those that it serves
    Column("key_ids", MEDIUMTEXT, nullable=True),  # a JSON list that names its encryption keys; Orbit never has those
    Index("ix_worker_instances_session", "queue_id", "session_until"),
    **OPTIONS,
)
concurrency_permits: Final = Table(
    # Only one attempt at a time for each key of a queue. The token grows with each holder, to recognise an older one.
    # A row whose key begins with a blank is no permit; see `reservations` and `attempts.TOKEN_FLOOR`.
    table_name("concurrency_permits"),
    metadata,
    id_column("queue_id", primary_key=True),
    Column("concurrency_key", String(128), primary_key=True),
    id_column("attempt_id", nullable=True),  # NULL if no attempt has it
    Column("token", BIGINT(unsigned=True), nullable=False),
    time_column("updated_at"),
    **OPTIONS,
)
queue_starts: Final = Table(
    # The number of starts in each window. The first start in a window deletes the rows of old windows.
    table_name("queue_starts"),
    metadata,
    id_column("queue_id", primary_key=True),
    time_key("window_start"),
    Column("starts", INTEGER(unsigned=True), nullable=False),
    **OPTIONS,
)
queue_removals: Final = Table(
    # When the newest task that retention has removed was finished. Not in `queues`, whose rows every ledger locks.
    table_name("queue_removals"),
    metadata,
    id_column("queue_id", primary_key=True),
    time_column("removed_until"),
    **OPTIONS,
)
removed_deliveries: Final = Table(
    # Of the acknowledged deliveries that retention has removed, the last few of each subscription.
    table_name("removed_deliveries"),
    metadata,
    id_column("subscription_id", primary_key=True),
    Column("acked_at", DATETIME(fsp=6), primary_key=True),
    id_column("event_id", primary_key=True),
    time_column("occurred_at"),
    **OPTIONS,
)
task_sums: Final = Table(
    # The tasks that ended in a period; see `services.sums`. The times are of those that were `started`.
    table_name("task_sums"),
    metadata,
    Column("period_s", Integer, primary_key=True, autoincrement=False),
    time_key("begins_at"),
    id_column("queue_id", primary_key=True),
    Column("handler", String(128), primary_key=True),
    Column("state", String(16, collation="ascii_bin"), primary_key=True),
    *(Column(name, BigInteger, nullable=False) for name in ("ended", "started", "waited_ms", "waited_max_ms")),
    *(Column(name, BigInteger, nullable=False) for name in ("ran_ms", "ran_max_ms")),
    **OPTIONS,
)
sum_watermarks: Final = Table(
    table_name("sum_watermarks"),
    metadata,
    Column("name", String(96, collation="ascii_bin"), primary_key=True),
    time_column("counted_until"),
    **OPTIONS,
)
schedules: Final = Table(
    table_name("schedules"),
    metadata,
    id_column("schedule_id", primary_key=True),
    id_column("namespace_id"),
    id_column("application_id"),
    id_column("queue_id"),
    Column("name", String(64), nullable=False),
    Column("cron", String(256), nullable=True),
    Column("zone", String(64), nullable=True),
    Column("every_ms", BigInteger, nullable=True),
    Column("catch_up", String(16), nullable=False),
    Column("catch_up_limit", Integer, nullable=False),
    Column("overlap", String(16), nullable=False),
    Column("handler", String(128), nullable=False),
    Column("template", MEDIUMTEXT, nullable=False),  # a SubmitTask
    Column("template_bytes", Integer, nullable=False),
    digest_column("template_sha256"),
    time_column("next_at"),  # the first occurrence that is neither a task nor skipped
    time_column("due_at", nullable=True),  # the next turn: not before next_at, and NULL while paused
    time_column("catch_up_until", nullable=True),  # the end of a downtime whose occurrences still run one by one
    id_column("last_task_id", nullable=True),
    time_column("last_run_at", nullable=True),
    Column("last_error", String(255), nullable=True),
    Column("skipped_missed", BigInteger, nullable=False),
    Column("skipped_overlap", BigInteger, nullable=False),
    time_column("created_at"),
    time_column("updated_at"),
    UniqueConstraint("queue_id", "name", "application_id", name="uq_schedules_name"),
    Index("ix_schedules_due", "due_at"),
    Index("ix_schedules_failing", "last_error"),
    **OPTIONS,
)
audit: Final = Table(
    table_name("audit"),
    metadata,
    Column("audit_no", BIGINT(unsigned=True), primary_key=True, autoincrement=True),
    id_column("namespace_id"),
    id_column("queue_id"),
    Column("actor", String(64), nullable=False),  # a credential's id, or a node's name
    Column("action", String(32, collation="ascii_bin"), nullable=False),
    id_column("object_id"),
    Column("details", MEDIUMTEXT, nullable=False),  # canonical JSON; never a payload or a result
    Column("evidence", MEDIUMTEXT, nullable=True),  # a person's evidence as canonical JSON; only shown in the audit
    time_column("at"),
    Index("ix_audit_object", "object_id", "audit_no"),
    **OPTIONS,
)
