-- Version 6: tasks that an application has revoked. A row commits with the application's own rows.
CREATE TABLE receiver_revocations (
    kind VARCHAR(16) NOT NULL COMMENT '撤销依据：key（任务的操作键）、id（Celery 的任务标识）或 stamp（Celery 的标记）',
    target VARCHAR(255) NOT NULL COMMENT '被撤销的操作键、任务标识或标记',
    queue_id VARCHAR(32) NOT NULL COMMENT '任务所在队列的标识；空串表示本库唯一有接收方的队列',
    terminate_signal VARCHAR(16) NULL COMMENT '用来终止运行中任务的信号，不终止时为 NULL',
    revoked_at DATETIME(6) NOT NULL COMMENT '撤销的时间，数据库时钟的 UTC',
    PRIMARY KEY (kind, target, queue_id),
    KEY by_time (revoked_at)
) ENGINE = InnoDB DEFAULT CHARSET = utf8mb4 COLLATE = utf8mb4_0900_bin COMMENT = 'Result Inbox, version 6';
