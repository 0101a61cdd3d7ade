-- Version 9: the states and values of Celery's result backend.
CREATE TABLE receiver_results (
    result_id VARCHAR(128) NOT NULL COMMENT 'Celery 的任务或任务组标识；过长或含特殊字符时为其摘要',
    part VARCHAR(48) NOT NULL COMMENT '空串表示任务的状态，group 表示任务组，其他值表示大结果的一个分片',
    state VARCHAR(128) NOT NULL COMMENT 'Celery 的任务状态；任务组和分片为空串',
    content MEDIUMTEXT NOT NULL COMMENT '序列化后的结果或其分片，或对分片的引用，只含 ASCII 字符',
    task_id VARCHAR(32) NULL COMMENT '最近一次写入结局的平台任务标识，尚无结局时为 NULL',
    ended_at DATETIME(6) NULL COMMENT '该结局发生的时间，平台时钟的 UTC，用来忽略更早的结局',
    expires_at DATETIME(6) NOT NULL COMMENT '此后 Celery 不再看到本行，数据库时钟的 UTC',
    due_at DATETIME(6) NOT NULL COMMENT '下次判断本行能否删除的时间，数据库时钟的 UTC',
    PRIMARY KEY (result_id, part),
    KEY by_time (due_at)
) ENGINE = InnoDB DEFAULT CHARSET = utf8mb4 COLLATE = utf8mb4_0900_bin COMMENT = 'Result Inbox, version 9';
