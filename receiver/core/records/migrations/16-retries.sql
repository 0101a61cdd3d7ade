-- Version 16: why a quarantined event is to be tried again, and who is trying it.
CREATE TABLE receiver_retries (
    consumer_name VARCHAR(64) NOT NULL COMMENT '重试所属的接收用途名称，与隔离表一致',
    queue_id VARCHAR(32) NOT NULL COMMENT '待重试的事件所在队列的标识',
    delivery_id VARCHAR(32) NOT NULL COMMENT '待重试的事件在隔离表中的投递标识',
    requested_at DATETIME(6) NULL COMMENT '最近一次有人要求重试的时间，数据库时钟的 UTC；没有记录时为 NULL',
    refusals BIGINT UNSIGNED NULL COMMENT '到那时为止被拒绝的次数；没有记录时为 NULL',
    pending TINYINT(1) NOT NULL COMMENT '1 表示该请求还在等待接收方执行',
    leased_until DATETIME(6) NULL COMMENT '执行该请求的接收方的租约到期时间，无人领取时为 NULL',
    unknown_type TINYINT(1) NOT NULL COMMENT '1 表示最近一次拒绝它的进程不认识该任务类型',
    PRIMARY KEY (consumer_name, queue_id, delivery_id),
    KEY by_state (consumer_name, queue_id, pending)
) ENGINE = InnoDB DEFAULT CHARSET = utf8mb4 COLLATE = utf8mb4_0900_bin COMMENT = 'Result Inbox, version 16';
