"""The receiver's tables as SQLAlchemy Core: the two of `schema.sql`, and those that `migrate` adds.

Users create tables from `metadata`, so it is complete, down to the column comments, which are in Chinese in the
database too. A test compares it with the SQL in a real database. A new table or column must be here, and needs a
file in `migrations/` and a migration in `receiver/django/migrations/`.

A table's comment, "Result Inbox, version N", names the last migration that has changed it.

Times are in UTC.
"""

from __future__ import annotations

from importlib import resources
from pathlib import Path
from typing import Any, Final

from sqlalchemy import Column, Index, MetaData, String, Table, text
from sqlalchemy.dialects.mysql import BIGINT, DATETIME, INTEGER, MEDIUMTEXT, TEXT, TINYINT

from orbit.mysql.checks.tables import TableShape, expected_shape
from orbit.protocol import embedded

CONSUMER_NAME_LENGTH: Final = 64

# An SQL expression for the task id in an event's JSON, for the inbox's index `by_task`. It takes the quoted text after
# the last `"task_id":`. The keys are sorted, so that is the event's own id, even if the task's result has such a key
# too. Bytes are searched from the end, so the size of the result hardly matters. Unlike MySQL's JSON functions, this
# cannot fail an INSERT.
TASK_OF_EVENT: Final = (
    "LEFT(SUBSTRING_INDEX(SUBSTRING_INDEX(SUBSTRING_INDEX("
    """CAST(event AS BINARY), _utf8mb4'"task_id":', -1), _utf8mb4'"', 2), _utf8mb4'"', -1), 32)"""
)

metadata: Final = MetaData()
"""All tables of the receiver, for Alembic's `target_metadata` or for `create_all`. It lacks an embedded Orbit's."""

_OPTIONS: Final[dict[str, Any]] = {
    "mysql_engine": "InnoDB",
    "mysql_charset": "utf8mb4",
    "mysql_collate": "utf8mb4_0900_bin",
}


def _id_column(name: str, *, comment: str, primary_key: bool = False, nullable: bool = False) -> Column[str]:
    return Column(name, String(32), primary_key=primary_key, nullable=nullable, comment=comment)


def _key_column(name: str, length: int, *, comment: str) -> Column[str]:
    return Column(name, String(length), primary_key=True, nullable=False, comment=comment)


def _consumer_name_column(*, comment: str) -> Column[str]:
    return _key_column("consumer_name", CONSUMER_NAME_LENGTH, comment=comment)


def _time_column(name: str, *, comment: str, nullable: bool = False) -> Column[Any]:
    return Column(name, DATETIME(fsp=6), nullable=nullable, comment=comment)


# `applied` is 1 if the event has updated its task's row in `receiver_task_views`, and 0 if it was stale.
receiver_inbox: Final = Table(
    "receiver_inbox",
    metadata,
    _consumer_name_column(comment="接收用途的固定名称，多个实例共用同一个名称"),
    _id_column("queue_id", primary_key=True, comment="事件来自哪个队列（32 位十六进制标识）"),
    _id_column("event_id", primary_key=True, comment="事件标识，与前两列一起判断是否收到过"),
    Column("event", MEDIUMTEXT(), nullable=False, comment="受理时冻结的完整事件，规范化 JSON 原文"),
    Column("event_sha256", String(64), nullable=False, comment="事件原文 UTF-8 字节的 SHA-256，十六进制"),
    Column("applied", TINYINT(1), nullable=False, comment="1 表示该事件推进了结果视图，0 表示到达时已是旧版本"),
    _time_column("accepted_at", comment="受理时间，数据库时钟的 UTC"),
    Index("by_task", text(f"({TASK_OF_EVENT})")),
    Index("by_time", "consumer_name", "queue_id", "accepted_at"),
    **_OPTIONS,
)
receiver_task_views: Final = Table(
    "receiver_task_views",
    metadata,
    _consumer_name_column(comment="视图所属的接收用途名称"),
    _id_column("queue_id", primary_key=True, comment="任务所在队列的标识"),
    _id_column("task_id", primary_key=True, comment="任务标识，每个任务在一个接收用途下只有一行"),
    Column("task_version", BIGINT(unsigned=True), nullable=False, comment="已采用的最大任务版本，只增不减"),
    _id_column("last_event_id", comment="最近一次推进视图的事件标识"),
    Column("state", String(32), nullable=False, comment="该事件给出的任务状态，待核查不等于成功"),
    Column("result", MEDIUMTEXT(), nullable=True, comment="该事件携带的结果，JSON 原文；未携带时为 NULL"),
    Column("applied_events", BIGINT(unsigned=True), nullable=False, comment="推进过本视图的事件个数"),
    _time_column("created_at", comment="本行建立时间，数据库时钟的 UTC"),
    _time_column("updated_at", comment="本行最近一次推进的时间，数据库时钟的 UTC"),
    **_OPTIONS,
)

receiver_quarantine: Final = Table(
    "receiver_quarantine",
    metadata,
    _consumer_name_column(comment="接收用途的固定名称，与收件箱一致"),
    _id_column("queue_id", primary_key=True, comment="事件来自哪个队列的标识"),
    _id_column("delivery_id", primary_key=True, comment="平台的投递标识，再次到达时更新同一行"),
    Column("reason", String(32), nullable=False, comment="拒绝原因：event_conflict、version_conflict 或 invalid"),
    Column("detail", String(500), nullable=False, comment="给人看的原因说明，不含事件内容"),
    _id_column("event_id", nullable=True, comment="事件标识；事件没有有效标识时为 NULL"),
    _id_column("task_id", nullable=True, comment="任务标识；事件没有有效标识时为 NULL"),
    Column("event", MEDIUMTEXT(), nullable=False, comment="到达时的完整事件，规范化 JSON 原文"),
    Column("event_sha256", String(64), nullable=False, comment="到达事件原文的 SHA-256，十六进制"),
    _id_column("recorded_event_id", nullable=True, comment="与之冲突的已受理事件的标识，没有冲突时为 NULL"),
    Column("recorded_sha256", String(64), nullable=True, comment="与之冲突的已受理事件的 SHA-256，没有时为 NULL"),
    Column("times_seen", BIGINT(unsigned=True), nullable=False, comment="该投递被拒绝的次数"),
    _time_column("first_seen_at", comment="第一次被拒绝的时间，数据库时钟的 UTC"),
    _time_column("last_seen_at", comment="最近一次被拒绝的时间，数据库时钟的 UTC"),
    _time_column("discarded_at", nullable=True, comment="有人决定放弃该事件的时间，未放弃时为 NULL"),
    Index("by_state", "consumer_name", "queue_id", "discarded_at"),
    Index("by_event", "consumer_name", "queue_id", "event_id"),
    comment="Result Inbox, version 2",  # `receiver migrate` takes the highest version of all comments
    **_OPTIONS,
)

receiver_state: Final = Table(
    "receiver_state",
    metadata,
    _consumer_name_column(comment="状态所属的接收用途名称"),
    _id_column("queue_id", primary_key=True, comment="状态所属队列的标识"),
    _key_column("name", 128, comment="状态项的名称"),
    Column("value", TEXT(), nullable=False, comment="状态项的值"),
    _time_column("updated_at", comment="最近一次写入的时间，数据库时钟的 UTC"),
    comment="Result Inbox, version 3",
    **_OPTIONS,
)

receiver_outbox: Final = Table(
    "receiver_outbox",
    metadata,
    _key_column("operation_key", 128, comment="任务的操作键"),
    _id_column("queue_id", primary_key=True, comment="目标队列的标识；空串表示本库唯一有接收方的队列"),
    Column("handler", String(128), nullable=False, comment="任务要求的处理器名称"),
    Column("request", MEDIUMTEXT(), nullable=False, comment="提交请求的 JSON 原文，不含队列"),
    Column("request_bytes", INTEGER(unsigned=True), nullable=False, comment="请求原文的字节数"),
    Column("request_sha256", String(64), nullable=False, comment="请求内容的 SHA-256，用来识别同键不同内容"),
    Column("trace", String(568), nullable=True, comment="写入时的 W3C 追踪上下文，没有时为 NULL"),
    Column("state", String(16), nullable=False, comment="本行的状态：waiting、submitted、refused 或 discarded"),
    _id_column("chosen_queue_id", nullable=True, comment="未指定队列的任务实际发往的队列，尚未确定时为 NULL"),
    _id_column("task_id", nullable=True, comment="平台给出的任务标识，尚未提交时为 NULL"),
    Column("reason", String(500), nullable=True, comment="最近一次未能提交的原因，不含任务内容"),
    _time_column("created_at", comment="写入或由人重试的时间，数据库时钟的 UTC"),
    _time_column("due_at", comment="等待中的行是下次尝试的时间，其他行是进入该状态的时间"),
    Column("row_id", String(64), nullable=True, comment="本行的标识，任务及其结果凭它指认本行；旧版本写入的行为 NULL"),
    Index("by_state", "state", "queue_id", "due_at"),
    comment="Result Inbox, version 18",
    **_OPTIONS,
)

receiver_fence: Final = Table(
    "0_receiver_fence",
    metadata,
    _consumer_name_column(comment="接收用途的固定名称，与本库其他表一致"),
    _id_column("queue_id", primary_key=True, comment="接收用途所属队列的标识"),
    _time_column("raised_at", comment="运行中的接收方不断推进的时间，只有恢复备份才会使它倒退"),
    Column("paused", TINYINT(1), nullable=False, comment="1 表示接收方发现时间倒退而暂停，等待有人确认恢复结束"),
    comment="Result Inbox, version 5",
    **_OPTIONS,
)

receiver_revocations: Final = Table(
    "receiver_revocations",
    metadata,
    _key_column("kind", 16, comment="撤销依据：key（任务的操作键）、id（Celery 的任务标识）或 stamp（Celery 的标记）"),
    _key_column("target", 255, comment="被撤销的操作键、任务标识或标记"),
    _id_column("queue_id", primary_key=True, comment="任务所在队列的标识；空串表示本库唯一有接收方的队列"),
    Column("terminate_signal", String(16), nullable=True, comment="用来终止运行中任务的信号，不终止时为 NULL"),
    _time_column("revoked_at", comment="撤销的时间，数据库时钟的 UTC"),
    Index("by_time", "revoked_at"),
    comment="Result Inbox, version 6",
    **_OPTIONS,
)

receiver_bodies: Final = Table(
    "receiver_bodies",
    metadata,
    _key_column("sha256", 64, comment="操作键与完整消息的 SHA-256，任务通过它引用消息"),
    Column("part", INTEGER(unsigned=True), primary_key=True, nullable=False, comment="分片序号，从 0 开始"),
    Column("operation_key", String(128), nullable=False, comment="与消息一起写入发件箱的任务的操作键"),
    _id_column("queue_id", comment="该任务所在队列的标识；空串表示本库唯一有接收方的队列"),
    Column("content", MEDIUMTEXT(), nullable=False, comment="消息 JSON 原文的一个分片，只含 ASCII 字符"),
    _time_column("written_at", comment="写入时间，数据库时钟的 UTC"),
    Index("by_time", "part", "written_at"),
    comment="Result Inbox, version 7",
    **_OPTIONS,
)

receiver_control: Final = Table(
    "receiver_control",
    metadata,
    _id_column("slot", primary_key=True, comment="本行的随机标识，消息过期后本行由新消息复用"),
    _id_column("queue_id", comment="命令所针对的队列的标识；空串表示本库唯一有接收方的队列"),
    Column("mailbox", String(255), nullable=False, comment="命令所在的交换机名称，或回复所对应的请求标识"),
    _id_column("message_id", comment="消息的随机标识，读取方据此只处理一次"),
    Column("message", MEDIUMTEXT(), nullable=False, comment="命令或回复的 JSON 原文"),
    _time_column("created_at", comment="写入消息的时间，数据库时钟的 UTC"),
    _time_column("expires_at", comment="此后消息不再被读取，本行可以复用或删除"),
    Index("by_mailbox", "mailbox", "expires_at"),
    Index("by_expiry", "expires_at"),
    comment="Result Inbox, version 8",
    **_OPTIONS,
)

receiver_results: Final = Table(
    "receiver_results",
    metadata,
    _key_column("result_id", 128, comment="Celery 的任务或任务组标识；过长或含特殊字符时为其摘要"),
    _key_column("part", 48, comment="空串表示任务的状态，group 表示任务组，其他值表示大结果的一个分片"),
    Column("state", String(128), nullable=False, comment="Celery 的任务状态；任务组和分片为空串"),
    Column("content", MEDIUMTEXT(), nullable=False, comment="序列化后的结果或其分片，或对分片的引用，只含 ASCII 字符"),
    _id_column("task_id", nullable=True, comment="最近一次写入结局的平台任务标识，尚无结局时为 NULL"),
    _time_column("ended_at", nullable=True, comment="该结局发生的时间，平台时钟的 UTC，用来忽略更早的结局"),
    _time_column("expires_at", comment="此后 Celery 不再看到本行，数据库时钟的 UTC"),
    _time_column("due_at", comment="下次判断本行能否删除的时间，数据库时钟的 UTC"),
    Index("by_time", "due_at"),
    comment="Result Inbox, version 9",
    **_OPTIONS,
)

receiver_joins: Final = Table(
    "receiver_joins",
    metadata,
    _key_column("join_id", 192, comment="汇合的标识：after 加操作键与队列，或 chord 加任务组标识"),
    Column("operation_key", String(128), nullable=True, comment="等待中的任务在发件箱里的操作键；只知道成员时为 NULL"),
    _id_column("queue_id", comment="等待中的任务所在队列的标识；空串表示本库唯一有接收方的队列"),
    Column("any_end", TINYINT(1), nullable=False, comment="1 表示成员以任何结局结束即可放行，0 表示必须全部成功"),
    Column("run", INTEGER(unsigned=True), nullable=False, comment="同一标识第几次被使用，只有同一轮的成员才计数"),
    Column("size", INTEGER(unsigned=True), nullable=True, comment="成员的个数，尚未确定时为 NULL"),
    Column("succeeded", INTEGER(unsigned=True), nullable=False, comment="已成功的成员个数"),
    Column("failed", INTEGER(unsigned=True), nullable=False, comment="已结束但未成功的成员个数"),
    Column("missing", INTEGER(unsigned=True), nullable=False, comment="发件箱里找不到的成员个数"),
    Column(
        "state",
        String(16),
        nullable=False,
        comment="本行的状态：unknown、waiting、held、failed、ready、released 或 closed",
    ),
    _time_column("changed_at", comment="进入该状态的时间，数据库时钟的 UTC"),
    _time_column("blocked_at", nullable=True, comment="已放行的任务当初写入发件箱的时间，尚未放行时为 NULL"),
    Index("by_state", "state", "changed_at"),
    comment="Result Inbox, version 10",
    **_OPTIONS,
)

receiver_members: Final = Table(
    "receiver_members",
    metadata,
    _key_column("join_id", 192, comment="所属汇合的标识"),
    _key_column("member_id", 128, comment="成员的操作键，或它在 receiver_results 里的标识"),
    Column("run", INTEGER(unsigned=True), nullable=False, comment="成员属于汇合的第几轮"),
    Column("added", TINYINT(1), nullable=False, comment="1 表示由 add_to_chord 追加，不计入汇合的各个计数"),
    Column("position", INTEGER(unsigned=True), nullable=True, comment="成员在 chord 里的位置，未知时为 NULL"),
    Column("state", String(16), nullable=False, comment="PENDING、MISSING，或成员的结局，如 SUCCEEDED"),
    Index("by_member", "member_id"),
    comment="Result Inbox, version 11",
    **_OPTIONS,
)

receiver_beat: Final = Table(
    "receiver_beat",
    metadata,
    _consumer_name_column(comment="定时项所属的接收用途名称"),
    _id_column("queue_id", primary_key=True, comment="定时项所属队列的标识"),
    _key_column("entry_id", 64, comment="定时项完整名称的 SHA-256，十六进制"),
    Column("name", String(255), nullable=False, comment="定时项用于显示的名称，不含参数"),
    Column("task", String(255), nullable=False, comment="定时项发送的 Celery 任务名称"),
    Column("schedule", String(255), nullable=False, comment="时间表的文字描述，仅用于显示"),
    _time_column("last_run_at", comment="上次运行的时间；尚未运行时为开始计时的时间，调度器时钟的 UTC"),
    Column("runs", BIGINT(unsigned=True), nullable=False, comment="定时项已到期运行的次数"),
    Column("error", String(255), nullable=True, comment="上次运行未能发送时的异常类名，已发送时为 NULL"),
    _time_column("removed_at", nullable=True, comment="调度器不再有此定时项的时间，仍有时为 NULL，数据库时钟的 UTC"),
    comment="Result Inbox, version 12",
    **_OPTIONS,
)

receiver_receipts: Final = Table(
    "receiver_receipts",
    metadata,
    _key_column("task_key", 128, comment="任务历史中第一个任务的操作键"),
    _id_column("queue_id", primary_key=True, comment="任务历史所在队列的标识"),
    _id_column("step", primary_key=True, comment="步骤键的摘要，与前两列一起判断是否已提交"),
    Column("celery_id", String(128), nullable=True, comment="Celery 的任务标识，其他任务为 NULL"),
    _id_column("task_id", comment="提交本步骤的平台任务标识"),
    _id_column("attempt_id", comment="提交本步骤的尝试标识"),
    Column("session_id", BIGINT(unsigned=True), nullable=False, comment="写入本行的数据库连接标识"),
    Column("value", MEDIUMTEXT(), nullable=True, comment="函数的返回值，只含 ASCII 字符；尚未返回时为 NULL"),
    _time_column("written_at", comment="步骤开始的时间，数据库时钟的 UTC"),
    Index("by_task", "queue_id", "task_id"),
    comment="Result Inbox, version 13",
    **_OPTIONS,
)

receiver_messages: Final = Table(
    "receiver_messages",
    metadata,
    _key_column("source", 128, comment="消息的发送方及用途"),
    _key_column("message_key", 512, comment="消息的键，与来源一起判断是否已处理，按字节比较"),
    Column("content_sha256", String(64), nullable=True, comment="调用方指定内容的摘要；未指定时为 NULL"),
    _time_column("received_at", comment="首次处理的时间，数据库时钟的 UTC"),
    Index("by_time", "received_at"),
    comment="Result Inbox, version 14",
    **_OPTIONS,
)

receiver_failures: Final = Table(
    "receiver_failures",
    metadata,
    _consumer_name_column(comment="接收用途的固定名称，与隔离表一致"),
    _id_column("queue_id", primary_key=True, comment="被拒绝的事件所在队列的标识"),
    _id_column("delivery_id", primary_key=True, comment="隔离表中对应行的投递标识"),
    Column("detail", String(500), nullable=False, comment="写入时隔离表的原因说明，两者不同则本行已过时"),
    Column("message", TEXT(), nullable=False, comment="异常的消息，可能含有用户数据"),
    Column("traceback", TEXT(), nullable=False, comment="异常的调用栈文本，不含局部变量"),
    _time_column("failed_at", comment="记录该异常的时间，数据库时钟的 UTC"),
    comment="Result Inbox, version 15",
    **_OPTIONS,
)

receiver_retries: Final = Table(
    "receiver_retries",
    metadata,
    _consumer_name_column(comment="重试所属的接收用途名称，与隔离表一致"),
    _id_column("queue_id", primary_key=True, comment="待重试的事件所在队列的标识"),
    _id_column("delivery_id", primary_key=True, comment="待重试的事件在隔离表中的投递标识"),
    _time_column(
        "requested_at", nullable=True, comment="最近一次有人要求重试的时间，数据库时钟的 UTC；没有记录时为 NULL"
    ),
    Column("refusals", BIGINT(unsigned=True), nullable=True, comment="到那时为止被拒绝的次数；没有记录时为 NULL"),
    Column("pending", TINYINT(1), nullable=False, comment="1 表示该请求还在等待接收方执行"),
    _time_column("leased_until", nullable=True, comment="执行该请求的接收方的租约到期时间，无人领取时为 NULL"),
    Column("unknown_type", TINYINT(1), nullable=False, comment="1 表示最近一次拒绝它的进程不认识该任务类型"),
    Index("by_state", "consumer_name", "queue_id", "pending"),
    comment="Result Inbox, version 16",
    **_OPTIONS,
)

receiver_last_fence: Final = Table(
    "zzz_receiver_fence",
    metadata,
    Column(
        "id", TINYINT(), primary_key=True, autoincrement=False, nullable=False, comment="固定为 1，本表最多只有一行"
    ),
    _time_column("raised_at", comment="与 0_receiver_fence 中全库共用的一行同时推进；两者不同表示备份尚未导入完毕"),
    comment="Result Inbox, version 17",
    **_OPTIONS,
)


def shapes_of(*tables: Table) -> dict[str, TableShape]:
    return {table.name: expected_shape(table) for table in tables}


SHAPES: Final = shapes_of(receiver_inbox, receiver_task_views)
"""The expected shapes of the two tables that a receiver cannot work without."""

ORBIT_TABLES: Final = frozenset(
    {
        "applications",
        "credentials",
        "deliveries",
        "events",
        "namespaces",
        "queues",
        "subscriptions",
        "tasks",
    }
)
"""A database with all of these tables is that of a separate Orbit, and `receiver init` refuses it.

An application's database may well have some of the names.
"""


def is_our_table(name: str, *, is_embedded: bool) -> bool:
    """Whether a table of the application's database is the receiver's or an embedded Orbit's."""
    return name in metadata.tables or (is_embedded and name in embedded.TABLES)


def include_name(name: str | None, type_: str, _parent_names: object = None, /) -> bool:
    """A filter for Alembic that hides the receiver's tables. `env.py` does not need it, because our plugin does so."""
    return type_ != "table" or name not in metadata.tables


def include_name_embedded(name: str | None, type_: str, _parent_names: object = None, /) -> bool:
    """Like `include_name`, but also hide an embedded Orbit's tables: its fence, and all that begin with `orbit_`.

    That includes your own tables with this prefix, so prefer to leave it to the plugin.
    """
    # Orbit has two fence tables, whose names make them the first and the last table of a dump.
    is_orbit_table = type_ == "table" and str(name).startswith(("orbit_", "0_orbit_fence", "zzz_orbit_fence"))
    return not is_orbit_table and include_name(name, type_)


def schema_sql() -> str:
    packaged = resources.files("receiver").joinpath("schema.sql")
    if packaged.is_file():
        return packaged.read_text(encoding="utf-8")
    return Path(__file__).resolve().parents[3].joinpath("schema.sql").read_text(encoding="utf-8")


def ddl() -> tuple[str, ...]:
    return statements_in(schema_sql())


def statements_in(script: str) -> tuple[str, ...]:
    lines = [line for line in script.splitlines() if not line.startswith("--")]
    return tuple(part.strip() for part in "\n".join(lines).split(";\n") if part.strip())
