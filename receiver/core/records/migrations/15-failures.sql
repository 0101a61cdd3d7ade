-- Version 15: the exception with which the handler has failed for a quarantined event.
CREATE TABLE receiver_failures (
    consumer_name VARCHAR(64) NOT NULL COMMENT '接收用途的固定名称，与隔离表一致',
    queue_id VARCHAR(32) NOT NULL COMMENT '被拒绝的事件所在队列的标识',
    delivery_id VARCHAR(32) NOT NULL COMMENT '隔离表中对应行的投递标识',
    detail VARCHAR(500) NOT NULL COMMENT '写入时隔离表的原因说明，两者不同则本行已过时',
    message TEXT NOT NULL COMMENT '异常的消息，可能含有用户数据',
    traceback TEXT NOT NULL COMMENT '异常的调用栈文本，不含局部变量',
    failed_at DATETIME(6) NOT NULL COMMENT '记录该异常的时间，数据库时钟的 UTC',
    PRIMARY KEY (consumer_name, queue_id, delivery_id)
) ENGINE = InnoDB DEFAULT CHARSET = utf8mb4 COLLATE = utf8mb4_0900_bin COMMENT = 'Result Inbox, version 15';
