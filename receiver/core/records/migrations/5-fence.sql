-- Version 5: a time that only goes forward, unless a dump is loaded. See `receiver.core.restore.fence`.
--
-- A dump has its tables in the order of their names. This name begins with a digit, so that it comes before the user's.
CREATE TABLE 0_receiver_fence (
    consumer_name VARCHAR(64) NOT NULL COMMENT '接收用途的固定名称，与本库其他表一致',
    queue_id VARCHAR(32) NOT NULL COMMENT '接收用途所属队列的标识',
    raised_at DATETIME(6) NOT NULL COMMENT '运行中的接收方不断推进的时间，只有恢复备份才会使它倒退',
    paused TINYINT(1) NOT NULL COMMENT '1 表示接收方发现时间倒退而暂停，等待有人确认恢复结束',
    PRIMARY KEY (consumer_name, queue_id)
) ENGINE = InnoDB DEFAULT CHARSET = utf8mb4 COLLATE = utf8mb4_0900_bin COMMENT = 'Result Inbox, version 5';
