-- Version 13: the receipts of `once`.
CREATE TABLE receiver_receipts (
    task_key VARCHAR(128) NOT NULL COMMENT '任务历史中第一个任务的操作键',
    queue_id VARCHAR(32) NOT NULL COMMENT '任务历史所在队列的标识',
    step VARCHAR(32) NOT NULL COMMENT '步骤键的摘要，与前两列一起判断是否已提交',
    celery_id VARCHAR(128) NULL COMMENT 'Celery 的任务标识，其他任务为 NULL',
    task_id VARCHAR(32) NOT NULL COMMENT '提交本步骤的平台任务标识',
    attempt_id VARCHAR(32) NOT NULL COMMENT '提交本步骤的尝试标识',
    session_id BIGINT UNSIGNED NOT NULL COMMENT '写入本行的数据库连接标识',
    value MEDIUMTEXT NULL COMMENT '函数的返回值，只含 ASCII 字符；尚未返回时为 NULL',
    written_at DATETIME(6) NOT NULL COMMENT '步骤开始的时间，数据库时钟的 UTC',
    PRIMARY KEY (task_key, queue_id, step),
    KEY by_task (queue_id, task_id)
) ENGINE = InnoDB DEFAULT CHARSET = utf8mb4 COLLATE = utf8mb4_0900_bin COMMENT = 'Result Inbox, version 13';
