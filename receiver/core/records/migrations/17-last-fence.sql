-- Version 17: the table that shows whether a dump is loaded completely. See `orbit.mysql.dump_fence`.
--
-- A dump has its tables in the order of their names, and this one comes after the user's.
CREATE TABLE zzz_receiver_fence (
    id TINYINT NOT NULL COMMENT '固定为 1，本表最多只有一行',
    raised_at DATETIME(6) NOT NULL COMMENT '与 0_receiver_fence 中全库共用的一行同时推进；两者不同表示备份尚未导入完毕',
    PRIMARY KEY (id)
) ENGINE = InnoDB DEFAULT CHARSET = utf8mb4 COLLATE = utf8mb4_0900_bin COMMENT = 'Result Inbox, version 17';
