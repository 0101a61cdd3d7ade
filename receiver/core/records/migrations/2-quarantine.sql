-- Step 2: the quarantine. It keeps events that the receiver refused, for a person to look at.
--
-- The comment of this table has the version of all tables of the receiver. A refused event that arrives again updates
-- its row. `receiver.core.quarantine.rows` limits the number of rows.

CREATE TABLE receiver_quarantine (
  consumer_name VARCHAR(64) NOT NULL COMMENT '接收用途的固定名称，与收件箱一致',
  queue_id VARCHAR(32) NOT NULL COMMENT '事件来自哪个队列的标识',
  delivery_id VARCHAR(32) NOT NULL COMMENT '平台的投递标识，再次到达时更新同一行',
  reason VARCHAR(32) NOT NULL COMMENT '拒绝原因：event_conflict、version_conflict 或 invalid',
  detail VARCHAR(500) NOT NULL COMMENT '给人看的原因说明，不含事件内容',
  event_id VARCHAR(32) NULL COMMENT '事件标识；事件没有有效标识时为 NULL',
  task_id VARCHAR(32) NULL COMMENT '任务标识；事件没有有效标识时为 NULL',
  event MEDIUMTEXT NOT NULL COMMENT '到达时的完整事件，规范化 JSON 原文',
  event_sha256 VARCHAR(64) NOT NULL COMMENT '到达事件原文的 SHA-256，十六进制',
  recorded_event_id VARCHAR(32) NULL COMMENT '与之冲突的已受理事件的标识，没有冲突时为 NULL',
  recorded_sha256 VARCHAR(64) NULL COMMENT '与之冲突的已受理事件的 SHA-256，没有时为 NULL',
  times_seen BIGINT UNSIGNED NOT NULL COMMENT '该投递被拒绝的次数',
  first_seen_at DATETIME(6) NOT NULL COMMENT '第一次被拒绝的时间，数据库时钟的 UTC',
  last_seen_at DATETIME(6) NOT NULL COMMENT '最近一次被拒绝的时间，数据库时钟的 UTC',
  discarded_at DATETIME(6) NULL COMMENT '有人决定放弃该事件的时间，未放弃时为 NULL',
  PRIMARY KEY (consumer_name, queue_id, delivery_id),
  KEY by_event (consumer_name, queue_id, event_id),
  KEY by_state (consumer_name, queue_id, discarded_at)
) ENGINE = InnoDB DEFAULT CHARACTER SET utf8mb4 COLLATE utf8mb4_0900_bin COMMENT = 'Result Inbox, version 2';
