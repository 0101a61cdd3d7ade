-- Version 18: the identity of a row of the outbox, which its task names. MySQL adds it without touching the rows.
ALTER TABLE receiver_outbox
    ADD COLUMN row_id VARCHAR(64) NULL COMMENT '本行的标识，任务及其结果凭它指认本行；旧版本写入的行为 NULL',
    COMMENT = 'Result Inbox, version 18';
