-- Version 11: the tasks that a join waits for.
CREATE TABLE receiver_members (
    join_id VARCHAR(192) NOT NULL COMMENT '所属汇合的标识',
    member_id VARCHAR(128) NOT NULL COMMENT '成员的操作键，或它在 receiver_results 里的标识',
    run INT UNSIGNED NOT NULL COMMENT '成员属于汇合的第几轮',
    added TINYINT(1) NOT NULL COMMENT '1 表示由 add_to_chord 追加，不计入汇合的各个计数',
    position INT UNSIGNED NULL COMMENT '成员在 chord 里的位置，未知时为 NULL',
    state VARCHAR(16) NOT NULL COMMENT 'PENDING、MISSING，或成员的结局，如 SUCCEEDED',
    PRIMARY KEY (join_id, member_id),
    KEY by_member (member_id)
) ENGINE = InnoDB DEFAULT CHARSET = utf8mb4 COLLATE = utf8mb4_0900_bin COMMENT = 'Result Inbox, version 11';
