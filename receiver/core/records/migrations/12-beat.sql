-- Version 12: the entries of Celery's schedule, for `receiver work --beat`. Their arguments are not stored.
CREATE TABLE receiver_beat (
    consumer_name VARCHAR(64) NOT NULL COMMENT '定时项所属的接收用途名称',
    queue_id VARCHAR(32) NOT NULL COMMENT '定时项所属队列的标识',
    entry_id VARCHAR(64) NOT NULL COMMENT '定时项完整名称的 SHA-256，十六进制',
    name VARCHAR(255) NOT NULL COMMENT '定时项用于显示的名称，不含参数',
    task VARCHAR(255) NOT NULL COMMENT '定时项发送的 Celery 任务名称',
    schedule VARCHAR(255) NOT NULL COMMENT '时间表的文字描述，仅用于显示',
    last_run_at DATETIME(6) NOT NULL COMMENT '上次运行的时间；尚未运行时为开始计时的时间，调度器时钟的 UTC',
    runs BIGINT UNSIGNED NOT NULL COMMENT '定时项已到期运行的次数',
    error VARCHAR(255) NULL COMMENT '上次运行未能发送时的异常类名，已发送时为 NULL',
    removed_at DATETIME(6) NULL COMMENT '调度器不再有此定时项的时间，仍有时为 NULL，数据库时钟的 UTC',
    PRIMARY KEY (consumer_name, queue_id, entry_id)
) ENGINE = InnoDB DEFAULT CHARSET = utf8mb4 COLLATE = utf8mb4_0900_bin COMMENT = 'Result Inbox, version 12';
