-- Version 4: tasks that an application has committed with its own rows, and that the receiver submits to Orbit.
--
-- It has no AUTO_INCREMENT column, which would change LAST_INSERT_ID() in the middle of the application's transaction.
-- It has the column of version 18 already, so that a new database needs no privilege ALTER.
CREATE TABLE receiver_outbox (
    operation_key VARCHAR(128) NOT NULL COMMENT '任务的操作键',
    queue_id VARCHAR(32) NOT NULL COMMENT '目标队列的标识；空串表示本库唯一有接收方的队列',
    handler VARCHAR(128) NOT NULL COMMENT '任务要求的处理器名称',
    request MEDIUMTEXT NOT NULL COMMENT '提交请求的 JSON 原文，不含队列',
    request_bytes INT UNSIGNED NOT NULL COMMENT '请求原文的字节数',
    request_sha256 VARCHAR(64) NOT NULL COMMENT '请求内容的 SHA-256，用来识别同键不同内容',
    trace VARCHAR(568) NULL COMMENT '写入时的 W3C 追踪上下文，没有时为 NULL',
    state VARCHAR(16) NOT NULL COMMENT '本行的状态：waiting、submitted、refused 或 discarded',
    chosen_queue_id VARCHAR(32) NULL COMMENT '未指定队列的任务实际发往的队列，尚未确定时为 NULL',
    task_id VARCHAR(32) NULL COMMENT '平台给出的任务标识，尚未提交时为 NULL',
    reason VARCHAR(500) NULL COMMENT '最近一次未能提交的原因，不含任务内容',
    created_at DATETIME(6) NOT NULL COMMENT '写入或由人重试的时间，数据库时钟的 UTC',
    due_at DATETIME(6) NOT NULL COMMENT '等待中的行是下次尝试的时间，其他行是进入该状态的时间',
    row_id VARCHAR(64) NULL COMMENT '本行的标识，任务及其结果凭它指认本行；旧版本写入的行为 NULL',
    PRIMARY KEY (operation_key, queue_id),
    KEY by_state (state, queue_id, due_at)
) ENGINE = InnoDB DEFAULT CHARSET = utf8mb4 COLLATE = utf8mb4_0900_bin COMMENT = 'Result Inbox, version 18';
