-- Version 10: for each blocked task of the outbox, how many of the tasks that it waits for have ended.
CREATE TABLE receiver_joins (
    join_id VARCHAR(192) NOT NULL COMMENT '汇合的标识：after 加操作键与队列，或 chord 加任务组标识',
    operation_key VARCHAR(128) NULL COMMENT '等待中的任务在发件箱里的操作键；只知道成员时为 NULL',
    queue_id VARCHAR(32) NOT NULL COMMENT '等待中的任务所在队列的标识；空串表示本库唯一有接收方的队列',
    any_end TINYINT(1) NOT NULL COMMENT '1 表示成员以任何结局结束即可放行，0 表示必须全部成功',
    run INT UNSIGNED NOT NULL COMMENT '同一标识第几次被使用，只有同一轮的成员才计数',
    size INT UNSIGNED NULL COMMENT '成员的个数，尚未确定时为 NULL',
    succeeded INT UNSIGNED NOT NULL COMMENT '已成功的成员个数',
    failed INT UNSIGNED NOT NULL COMMENT '已结束但未成功的成员个数',
    missing INT UNSIGNED NOT NULL COMMENT '发件箱里找不到的成员个数',
    state VARCHAR(16) NOT NULL COMMENT '本行的状态：unknown、waiting、held、failed、ready、released 或 closed',
    changed_at DATETIME(6) NOT NULL COMMENT '进入该状态的时间，数据库时钟的 UTC',
    blocked_at DATETIME(6) NULL COMMENT '已放行的任务当初写入发件箱的时间，尚未放行时为 NULL',
    PRIMARY KEY (join_id),
    KEY by_state (state, changed_at)
) ENGINE = InnoDB DEFAULT CHARSET = utf8mb4 COLLATE = utf8mb4_0900_bin COMMENT = 'Result Inbox, version 10';
