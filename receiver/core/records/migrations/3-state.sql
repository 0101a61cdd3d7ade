-- Version 3: what a receiver remembers besides events, such as the identity of its database.
CREATE TABLE receiver_state (
    consumer_name VARCHAR(64) NOT NULL COMMENT '状态所属的接收用途名称',
    queue_id VARCHAR(32) NOT NULL COMMENT '状态所属队列的标识',
    name VARCHAR(128) NOT NULL COMMENT '状态项的名称',
    value TEXT NOT NULL COMMENT '状态项的值',
    updated_at DATETIME(6) NOT NULL COMMENT '最近一次写入的时间，数据库时钟的 UTC',
    PRIMARY KEY (consumer_name, queue_id, name)
) ENGINE = InnoDB DEFAULT CHARSET = utf8mb4 COLLATE = utf8mb4_0900_bin COMMENT = 'Result Inbox, version 3';
