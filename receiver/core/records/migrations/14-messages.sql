-- Version 14: the messages that `first_time` has seen.
CREATE TABLE receiver_messages (
    source VARCHAR(128) NOT NULL COMMENT '消息的发送方及用途',
    message_key VARCHAR(512) NOT NULL COMMENT '消息的键，与来源一起判断是否已处理，按字节比较',
    content_sha256 VARCHAR(64) NULL COMMENT '调用方指定内容的摘要；未指定时为 NULL',
    received_at DATETIME(6) NOT NULL COMMENT '首次处理的时间，数据库时钟的 UTC',
    PRIMARY KEY (source, message_key),
    KEY by_time (received_at)
) ENGINE = InnoDB DEFAULT CHARSET = utf8mb4 COLLATE = utf8mb4_0900_bin COMMENT = 'Result Inbox, version 14';
