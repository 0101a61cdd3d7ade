-- Version 7: messages of Celery that are too large for a task's payload. Orbit only gets their digest.
--
-- A message is stored in parts, so that no statement and no line of a dump needs a larger packet than the outbox does.
CREATE TABLE receiver_bodies (
    sha256 VARCHAR(64) NOT NULL COMMENT '操作键与完整消息的 SHA-256，任务通过它引用消息',
    part INT UNSIGNED NOT NULL COMMENT '分片序号，从 0 开始',
    operation_key VARCHAR(128) NOT NULL COMMENT '与消息一起写入发件箱的任务的操作键',
    queue_id VARCHAR(32) NOT NULL COMMENT '该任务所在队列的标识；空串表示本库唯一有接收方的队列',
    content MEDIUMTEXT NOT NULL COMMENT '消息 JSON 原文的一个分片，只含 ASCII 字符',
    written_at DATETIME(6) NOT NULL COMMENT '写入时间，数据库时钟的 UTC',
    PRIMARY KEY (sha256, part),
    KEY by_time (part, written_at)
) ENGINE = InnoDB DEFAULT CHARSET = utf8mb4 COLLATE = utf8mb4_0900_bin COMMENT = 'Result Inbox, version 7';
