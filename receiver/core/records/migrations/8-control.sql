-- Version 8: commands of Celery's remote control, and their replies.
--
-- A new message overwrites one that has expired, so the table stays small without DELETE.
CREATE TABLE receiver_control (
    slot VARCHAR(32) NOT NULL COMMENT '本行的随机标识，消息过期后本行由新消息复用',
    queue_id VARCHAR(32) NOT NULL COMMENT '命令所针对的队列的标识；空串表示本库唯一有接收方的队列',
    mailbox VARCHAR(255) NOT NULL COMMENT '命令所在的交换机名称，或回复所对应的请求标识',
    message_id VARCHAR(32) NOT NULL COMMENT '消息的随机标识，读取方据此只处理一次',
    message MEDIUMTEXT NOT NULL COMMENT '命令或回复的 JSON 原文',
    created_at DATETIME(6) NOT NULL COMMENT '写入消息的时间，数据库时钟的 UTC',
    expires_at DATETIME(6) NOT NULL COMMENT '此后消息不再被读取，本行可以复用或删除',
    PRIMARY KEY (slot),
    KEY by_mailbox (mailbox, expires_at),
    KEY by_expiry (expires_at)
) ENGINE = InnoDB DEFAULT CHARSET = utf8mb4 COLLATE = utf8mb4_0900_bin COMMENT = 'Result Inbox, version 8';
