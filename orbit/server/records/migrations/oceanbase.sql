-- The platform's schema at revision 0043, for OceanBase, which cannot run the revisions up to that one. Like them,
-- this file never changes, and each statement can be repeated.
--
-- A table that grows with the tasks is spread by its primary key. Its indexes are GLOBAL and spread by their first
-- column, so that a query for one queue, task or subscription reads one partition. The sweeper's indexes begin with a
-- state, which would put all queues into one partition, so they are LOCAL.

CREATE TABLE IF NOT EXISTS applications (
    application_id VARCHAR(32) NOT NULL,
    name VARCHAR(64) NOT NULL,
    created_at DATETIME(6) NOT NULL,
    PRIMARY KEY (application_id),
    UNIQUE KEY name (name)
) DEFAULT CHARACTER SET = utf8mb4 COLLATE = utf8mb4_bin;

CREATE TABLE IF NOT EXISTS namespaces (
    namespace_id VARCHAR(32) NOT NULL,
    name VARCHAR(64) NOT NULL,
    created_at DATETIME(6) NOT NULL,
    PRIMARY KEY (namespace_id),
    UNIQUE KEY name (name)
) DEFAULT CHARACTER SET = utf8mb4 COLLATE = utf8mb4_bin;

CREATE TABLE IF NOT EXISTS queues (
    queue_id VARCHAR(32) NOT NULL,
    namespace_id VARCHAR(32) NOT NULL,
    environment VARCHAR(64) NOT NULL,
    name VARCHAR(64) NOT NULL,
    paused BOOL NOT NULL DEFAULT 0,
    concurrency_limit INTEGER UNSIGNED,
    start_limit INTEGER UNSIGNED,
    start_window_ms INTEGER UNSIGNED,
    subscriptions INTEGER UNSIGNED NOT NULL DEFAULT 0,
    retention_days INTEGER UNSIGNED,
    created_at DATETIME(6) NOT NULL,
    PRIMARY KEY (queue_id),
    UNIQUE KEY uq_queues_name (namespace_id, environment, name)
) DEFAULT CHARACTER SET = utf8mb4 COLLATE = utf8mb4_bin;

CREATE TABLE IF NOT EXISTS credentials (
    credential_id VARCHAR(32) NOT NULL,
    application_id VARCHAR(32) NOT NULL,
    namespace_id VARCHAR(32) NOT NULL,
    queue_id VARCHAR(32) NOT NULL,
    token_sha256 VARCHAR(64) NOT NULL,
    permissions VARCHAR(512) NOT NULL,
    created_at DATETIME(6) NOT NULL,
    revoked_at DATETIME(6),
    PRIMARY KEY (credential_id),
    UNIQUE KEY uq_credentials_token (token_sha256)
) DEFAULT CHARACTER SET = utf8mb4 COLLATE = utf8mb4_bin;

CREATE TABLE IF NOT EXISTS tasks (
    task_id VARCHAR(32) NOT NULL,
    namespace_id VARCHAR(32) NOT NULL,
    application_id VARCHAR(32) NOT NULL,
    queue_id VARCHAR(32) NOT NULL,
    handler VARCHAR(128) NOT NULL,
    handler_version VARCHAR(64) NOT NULL,
    payload_version VARCHAR(64) NOT NULL,
    payload MEDIUMTEXT NOT NULL,
    recovery_safety VARCHAR(16) NOT NULL,
    task_timeout_ms BIGINT NOT NULL,
    latest_start_at DATETIME(6),
    retry_max_attempts INTEGER NOT NULL,
    retry_initial_delay_ms BIGINT NOT NULL,
    retry_max_delay_ms BIGINT NOT NULL,
    attempt_timeout_ms BIGINT NOT NULL,
    priority SMALLINT NOT NULL,
    concurrency_key VARCHAR(128),
    retry_of VARCHAR(32),
    trace_context VARCHAR(568),
    operation_key VARCHAR(128),
    labels MEDIUMTEXT,
    state VARCHAR(16) NOT NULL,
    version BIGINT UNSIGNED NOT NULL,
    attempt_count INTEGER NOT NULL,
    effect_uncertain BOOL NOT NULL,
    result MEDIUMTEXT,
    error_code VARCHAR(64),
    available_at DATETIME(6) NOT NULL,
    deadline_at DATETIME(6) NOT NULL,
    cancel_requested_at DATETIME(6),
    created_at DATETIME(6) NOT NULL,
    updated_at DATETIME(6) NOT NULL,
    completed_at DATETIME(6),
    start_before DATETIME(6) GENERATED ALWAYS AS (LEAST(deadline_at, COALESCE(latest_start_at, deadline_at))) VIRTUAL NOT NULL,
    key_turn VARCHAR(144) GENERATED ALWAYS AS (IF(state = 'WAITING' AND concurrency_key IS NOT NULL, CONCAT(IF(available_at > updated_at, TO_SECONDS(available_at), 0), ' ', concurrency_key), '~')) VIRTUAL,
    PRIMARY KEY (task_id),
    KEY ix_tasks_dispatch (queue_id, state, handler, handler_version, payload_version, concurrency_key, priority, available_at)
        GLOBAL PARTITION BY KEY (queue_id) PARTITIONS 16,
    KEY ix_tasks_key (operation_key) GLOBAL PARTITION BY KEY (operation_key) PARTITIONS 16,
    KEY ix_tasks_listed (queue_id, application_id, state, updated_at)
        GLOBAL PARTITION BY KEY (queue_id) PARTITIONS 16,
    KEY ix_tasks_overdue (state, start_before) LOCAL,
    KEY ix_tasks_turn (queue_id, handler, handler_version, payload_version, key_turn)
        GLOBAL PARTITION BY KEY (queue_id) PARTITIONS 16
) DEFAULT CHARACTER SET = utf8mb4 COLLATE = utf8mb4_bin PARTITION BY KEY (task_id) PARTITIONS 16;

CREATE TABLE IF NOT EXISTS operations (
    namespace_id VARCHAR(32) NOT NULL,
    application_id VARCHAR(32) NOT NULL,
    kind VARCHAR(32) NOT NULL,
    operation_key VARCHAR(128) NOT NULL,
    content_sha256 VARCHAR(64) NOT NULL,
    resource_id VARCHAR(32) NOT NULL,
    created_at DATETIME(6) NOT NULL,
    PRIMARY KEY (namespace_id, application_id, kind, operation_key),
    KEY ix_operations_resource (resource_id) GLOBAL PARTITION BY KEY (resource_id) PARTITIONS 16
) DEFAULT CHARACTER SET = utf8mb4 COLLATE = utf8mb4_bin PARTITION BY KEY (operation_key) PARTITIONS 16;

CREATE TABLE IF NOT EXISTS events (
    event_id VARCHAR(32) NOT NULL,
    queue_id VARCHAR(32) NOT NULL,
    task_id VARCHAR(32) NOT NULL,
    task_version BIGINT UNSIGNED NOT NULL,
    event_type VARCHAR(32) NOT NULL,
    event MEDIUMTEXT NOT NULL,
    trace_context VARCHAR(568),
    occurred_at DATETIME(6) NOT NULL,
    PRIMARY KEY (event_id),
    UNIQUE KEY uq_events_version (task_id, task_version) GLOBAL PARTITION BY KEY (task_id) PARTITIONS 16
) DEFAULT CHARACTER SET = utf8mb4 COLLATE = utf8mb4_bin PARTITION BY KEY (event_id) PARTITIONS 16;

CREATE TABLE IF NOT EXISTS subscriptions (
    subscription_id VARCHAR(32) NOT NULL,
    namespace_id VARCHAR(32) NOT NULL,
    application_id VARCHAR(32) NOT NULL,
    queue_id VARCHAR(32) NOT NULL,
    event_types VARCHAR(512) NOT NULL,
    enabled BOOL NOT NULL,
    window_size INTEGER NOT NULL,
    attempt_budget INTEGER NOT NULL,
    created_at DATETIME(6) NOT NULL,
    updated_at DATETIME(6) NOT NULL,
    binding VARCHAR(512),
    earlier_names TEXT,
    PRIMARY KEY (subscription_id),
    KEY ix_subscriptions_owner (namespace_id, application_id, created_at),
    KEY ix_subscriptions_queue (queue_id)
) DEFAULT CHARACTER SET = utf8mb4 COLLATE = utf8mb4_bin;

CREATE TABLE IF NOT EXISTS deliveries (
    delivery_no BIGINT UNSIGNED NOT NULL AUTO_INCREMENT,
    delivery_id VARCHAR(32) NOT NULL,
    subscription_id VARCHAR(32) NOT NULL,
    event_id VARCHAR(32) NOT NULL,
    state VARCHAR(16) NOT NULL,
    attempts INTEGER UNSIGNED NOT NULL,
    attempt_budget INTEGER UNSIGNED NOT NULL,
    epoch BIGINT UNSIGNED NOT NULL,
    consumer_id VARCHAR(32),
    spent TINYINT(1) NOT NULL DEFAULT 0,
    lease_secret_sha256 VARCHAR(64),
    lease_until DATETIME(6),
    acked_at DATETIME(6),
    created_at DATETIME(6) NOT NULL,
    updated_at DATETIME(6) NOT NULL,
    in_window TINYINT(1) GENERATED ALWAYS AS (state IN ('LEASED', 'EXPIRED') OR (state = 'PENDING' AND attempts > 0)) VIRTUAL NOT NULL,
    cause VARCHAR(200),
    phase TINYINT GENERATED ALWAYS AS (CASE state WHEN 'LEASED' THEN IF(spent > 1, 4, 2) WHEN 'PENDING' THEN IF(spent > 1 OR (cause IS NOT NULL AND lease_until IS NULL), 5, IF(attempts > 0, 3, 0)) WHEN 'EXPIRED' THEN 1 END) VIRTUAL,
    PRIMARY KEY (delivery_no),
    KEY ix_deliveries_claim (subscription_id, in_window, state, delivery_no)
        GLOBAL PARTITION BY KEY (subscription_id) PARTITIONS 16,
    KEY ix_deliveries_lease (state, lease_until) LOCAL,
    KEY ix_deliveries_phase (subscription_id, phase, delivery_no)
        GLOBAL PARTITION BY KEY (subscription_id) PARTITIONS 16,
    UNIQUE KEY uq_deliveries_event (subscription_id, event_id)
        GLOBAL PARTITION BY KEY (subscription_id) PARTITIONS 16,
    UNIQUE KEY uq_deliveries_id (delivery_id) GLOBAL PARTITION BY KEY (delivery_id) PARTITIONS 16
) DEFAULT CHARACTER SET = utf8mb4 COLLATE = utf8mb4_bin PARTITION BY KEY (delivery_no) PARTITIONS 16;

CREATE TABLE IF NOT EXISTS attempts (
    attempt_id VARCHAR(32) NOT NULL,
    task_id VARCHAR(32) NOT NULL,
    queue_id VARCHAR(32) NOT NULL,
    instance_id VARCHAR(32) NOT NULL,
    epoch BIGINT UNSIGNED NOT NULL,
    state VARCHAR(8) NOT NULL,
    lease_secret_sha256 VARCHAR(64) NOT NULL,
    node VARCHAR(64) NOT NULL,
    leased_at DATETIME(6) NOT NULL,
    lease_until DATETIME(6) NOT NULL,
    started_at DATETIME(6),
    timeout_at DATETIME(6),
    ended_at DATETIME(6),
    outcome VARCHAR(16),
    error_code VARCHAR(64),
    result MEDIUMTEXT,
    retryable BOOL,
    decision VARCHAR(32),
    delay_ms BIGINT,
    next_available_at DATETIME(6),
    concurrency_key VARCHAR(128),
    concurrency_token BIGINT UNSIGNED,
    PRIMARY KEY (attempt_id),
    KEY ix_attempts_instance (instance_id, state) GLOBAL PARTITION BY KEY (instance_id) PARTITIONS 16,
    KEY ix_attempts_lease (state, lease_until) LOCAL,
    KEY ix_attempts_queue (queue_id, state) GLOBAL PARTITION BY KEY (queue_id) PARTITIONS 16,
    UNIQUE KEY uq_attempts_epoch (task_id, epoch) GLOBAL PARTITION BY KEY (task_id) PARTITIONS 16
) DEFAULT CHARACTER SET = utf8mb4 COLLATE = utf8mb4_bin PARTITION BY KEY (attempt_id) PARTITIONS 16;

CREATE TABLE IF NOT EXISTS evidence (
    attempt_id VARCHAR(32) NOT NULL,
    message_id VARCHAR(32) NOT NULL,
    outcome VARCHAR(16) NOT NULL,
    error_code VARCHAR(64),
    result MEDIUMTEXT,
    result_sha256 VARCHAR(64),
    retryable BOOL NOT NULL,
    received_at DATETIME(6) NOT NULL,
    PRIMARY KEY (attempt_id, message_id)
) DEFAULT CHARACTER SET = utf8mb4 COLLATE = utf8mb4_bin PARTITION BY KEY (attempt_id) PARTITIONS 16;

CREATE TABLE IF NOT EXISTS worker_receipts (
    instance_id VARCHAR(32) NOT NULL,
    attempt_id VARCHAR(32) NOT NULL,
    message_id VARCHAR(32) NOT NULL,
    content_sha256 VARCHAR(64) NOT NULL,
    report_sha256 VARCHAR(64),
    receipt MEDIUMTEXT NOT NULL,
    created_at DATETIME(6) NOT NULL,
    PRIMARY KEY (instance_id, message_id),
    KEY ix_worker_receipts_report (attempt_id, report_sha256) GLOBAL PARTITION BY KEY (attempt_id) PARTITIONS 16
) DEFAULT CHARACTER SET = utf8mb4 COLLATE = utf8mb4_bin PARTITION BY KEY (message_id) PARTITIONS 16;

CREATE TABLE IF NOT EXISTS worker_instances (
    instance_id VARCHAR(32) NOT NULL,
    namespace_id VARCHAR(32) NOT NULL,
    application_id VARCHAR(32) NOT NULL,
    credential_id VARCHAR(32) NOT NULL,
    queue_id VARCHAR(32) NOT NULL,
    secret_sha256 VARCHAR(64) NOT NULL,
    registration_sha256 VARCHAR(64) NOT NULL,
    capacity_max INTEGER UNSIGNED NOT NULL,
    cancellation_notifications BOOL NOT NULL,
    concurrency_keys BOOL NOT NULL,
    revision BIGINT UNSIGNED NOT NULL,
    session_until DATETIME(6) NOT NULL,
    node VARCHAR(64) NOT NULL,
    sequence BIGINT UNSIGNED NOT NULL,
    capacity INTEGER UNSIGNED NOT NULL,
    drain BOOL NOT NULL,
    created_at DATETIME(6) NOT NULL,
    updated_at DATETIME(6) NOT NULL,
    PRIMARY KEY (instance_id)
) DEFAULT CHARACTER SET = utf8mb4 COLLATE = utf8mb4_bin;

CREATE TABLE IF NOT EXISTS concurrency_permits (
    queue_id VARCHAR(32) NOT NULL,
    concurrency_key VARCHAR(128) NOT NULL,
    attempt_id VARCHAR(32),
    token BIGINT UNSIGNED NOT NULL,
    updated_at DATETIME(6) NOT NULL,
    PRIMARY KEY (queue_id, concurrency_key)
) DEFAULT CHARACTER SET = utf8mb4 COLLATE = utf8mb4_bin PARTITION BY KEY (concurrency_key) PARTITIONS 16;

CREATE TABLE IF NOT EXISTS queue_starts (
    queue_id VARCHAR(32) NOT NULL,
    window_start DATETIME(6) NOT NULL,
    starts INTEGER UNSIGNED NOT NULL,
    PRIMARY KEY (queue_id, window_start)
) DEFAULT CHARACTER SET = utf8mb4 COLLATE = utf8mb4_bin;

CREATE TABLE IF NOT EXISTS queue_removals (
    queue_id VARCHAR(32) NOT NULL,
    removed_until DATETIME(6) NOT NULL,
    PRIMARY KEY (queue_id)
) DEFAULT CHARACTER SET = utf8mb4 COLLATE = utf8mb4_bin;

CREATE TABLE IF NOT EXISTS removed_deliveries (
    subscription_id VARCHAR(32) NOT NULL,
    acked_at DATETIME(6) NOT NULL,
    event_id VARCHAR(32) NOT NULL,
    occurred_at DATETIME(6) NOT NULL,
    PRIMARY KEY (subscription_id, acked_at, event_id)
) DEFAULT CHARACTER SET = utf8mb4 COLLATE = utf8mb4_bin;

CREATE TABLE IF NOT EXISTS task_sums (
    period_s INTEGER NOT NULL,
    begins_at DATETIME(6) NOT NULL,
    queue_id VARCHAR(32) NOT NULL,
    handler VARCHAR(128) NOT NULL,
    state VARCHAR(16) NOT NULL,
    ended BIGINT NOT NULL,
    started BIGINT NOT NULL,
    waited_ms BIGINT NOT NULL,
    waited_max_ms BIGINT NOT NULL,
    ran_ms BIGINT NOT NULL,
    ran_max_ms BIGINT NOT NULL,
    PRIMARY KEY (period_s, begins_at, queue_id, handler, state)
) DEFAULT CHARACTER SET = utf8mb4 COLLATE = utf8mb4_bin;

CREATE TABLE IF NOT EXISTS sum_watermarks (
    name VARCHAR(96) NOT NULL,
    counted_until DATETIME(6) NOT NULL,
    PRIMARY KEY (name)
) DEFAULT CHARACTER SET = utf8mb4 COLLATE = utf8mb4_bin;

CREATE TABLE IF NOT EXISTS schedules (
    schedule_id VARCHAR(32) NOT NULL,
    namespace_id VARCHAR(32) NOT NULL,
    application_id VARCHAR(32) NOT NULL,
    queue_id VARCHAR(32) NOT NULL,
    name VARCHAR(64) NOT NULL,
    cron VARCHAR(256),
    zone VARCHAR(64),
    every_ms BIGINT,
    catch_up VARCHAR(16) NOT NULL,
    catch_up_limit INTEGER NOT NULL,
    overlap VARCHAR(16) NOT NULL,
    handler VARCHAR(128) NOT NULL,
    template MEDIUMTEXT NOT NULL,
    template_bytes INTEGER NOT NULL,
    template_sha256 VARCHAR(64) NOT NULL,
    next_at DATETIME(6) NOT NULL,
    due_at DATETIME(6),
    catch_up_until DATETIME(6),
    last_task_id VARCHAR(32),
    last_run_at DATETIME(6),
    last_error VARCHAR(255),
    skipped_missed BIGINT NOT NULL,
    skipped_overlap BIGINT NOT NULL,
    created_at DATETIME(6) NOT NULL,
    updated_at DATETIME(6) NOT NULL,
    PRIMARY KEY (schedule_id),
    KEY ix_schedules_due (due_at),
    KEY ix_schedules_failing (last_error),
    UNIQUE KEY uq_schedules_name (queue_id, name, application_id)
) DEFAULT CHARACTER SET = utf8mb4 COLLATE = utf8mb4_bin;

CREATE TABLE IF NOT EXISTS audit (
    audit_no BIGINT UNSIGNED NOT NULL AUTO_INCREMENT,
    namespace_id VARCHAR(32) NOT NULL,
    queue_id VARCHAR(32) NOT NULL,
    actor VARCHAR(64) NOT NULL,
    action VARCHAR(32) NOT NULL,
    object_id VARCHAR(32) NOT NULL,
    details MEDIUMTEXT NOT NULL,
    evidence MEDIUMTEXT,
    at DATETIME(6) NOT NULL,
    PRIMARY KEY (audit_no),
    KEY ix_audit_object (object_id, audit_no)
) DEFAULT CHARACTER SET = utf8mb4 COLLATE = utf8mb4_bin;

CREATE TABLE IF NOT EXISTS alembic_version (
    version_num VARCHAR(32) NOT NULL,
    PRIMARY KEY (version_num)
) DEFAULT CHARACTER SET = utf8mb4 COLLATE = utf8mb4_bin COMMENT = 'Orbit, compatible with 0028';

INSERT INTO alembic_version VALUES ('0043');
