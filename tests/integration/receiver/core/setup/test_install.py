"""`init` on a real MySQL: what it makes, what it needs, and what it refuses before any DDL."""

from __future__ import annotations

import re
from typing import TYPE_CHECKING

import pytest

from orbit.mysql.errors import Kind, NotCommitted
from receiver.core.records.schema import ddl, schema_sql
from receiver.core.setup.install import InstallRefused, init
from tests.support.database import admin
from tests.support.database.wiretap import ELSEWHERE
from tests.support.receiver.fixtures.commands import Commands
from tests.support.receiver.fixtures.database import ReceiverDatabase
from tests.support.wire.events import an_event

if TYPE_CHECKING:
    from orbit.mysql.dsn import DSN
    from tests.support.database.servers import ReceiverDSNs

COLUMNS = """
    SELECT TABLE_NAME, COLUMN_NAME, ORDINAL_POSITION, COLUMN_DEFAULT, IS_NULLABLE, COLUMN_TYPE, CHARACTER_SET_NAME,
           COLLATION_NAME, COLUMN_KEY, EXTRA
    FROM information_schema.COLUMNS WHERE TABLE_SCHEMA = DATABASE() ORDER BY TABLE_NAME, ORDINAL_POSITION
"""
KEYS = """
    SELECT TABLE_NAME, INDEX_NAME, SEQ_IN_INDEX, COLUMN_NAME, NON_UNIQUE
    FROM information_schema.STATISTICS WHERE TABLE_SCHEMA = DATABASE() ORDER BY 1, 2, 3
"""


async def tables_of(dsn: DSN) -> set[str]:
    return {row[0] for row in await admin.sql(dsn, "SHOW TABLES")}


OF_FLOWS = {"receiver_results", "receiver_joins", "receiver_members"}
OF_FEATURES = {
    "receiver_beat",
    "receiver_bodies",
    "receiver_control",
    "receiver_failures",
    "receiver_messages",
    "receiver_receipts",
    "receiver_retries",
    "receiver_revocations",
    *OF_FLOWS,
}
FENCES = {"0_receiver_fence", "zzz_receiver_fence"}
FURTHER = {*FENCES, "receiver_outbox", "receiver_quarantine", "receiver_state", *OF_FEATURES}
ALL_TABLES = {"receiver_inbox", "receiver_task_views", *FURTHER}


async def test_init_makes_two_tables_of_seventeen_commented_columns_and_further_ones_without_foreign_keys(
    receiver_dsns: ReceiverDSNs,
) -> None:
    assert await init(receiver_dsns.init) == 0
    assert await tables_of(receiver_dsns.admin) == ALL_TABLES
    comments = await admin.sql(
        receiver_dsns.admin,
        "SELECT TABLE_NAME, COLUMN_COMMENT FROM information_schema.COLUMNS WHERE TABLE_SCHEMA = DATABASE()",
    )
    assert sum(table not in FURTHER for table, _ in comments) == 17
    assert all(re.search(r"[\u4e00-\u9fff]{4}", comment) for _, comment in comments)
    assert len({comment for _, comment in comments}) == len(comments)
    assert await admin.sql(
        receiver_dsns.admin,
        "SELECT COUNT(*) FROM information_schema.TABLE_CONSTRAINTS"
        " WHERE TABLE_SCHEMA = DATABASE() AND CONSTRAINT_TYPE = 'FOREIGN KEY'",
    ) == [(0,)]


async def test_identifiers_are_compared_as_bytes_and_documents_are_text(receiver_dsns: ReceiverDSNs) -> None:
    await init(receiver_dsns.init)
    columns = {(row[0], row[1]): row for row in await admin.sql(receiver_dsns.admin, COLUMNS)}
    for (table, name), row in columns.items():
        column_type, collation = row[5], row[7]
        if table in FURTHER:
            assert collation in {None, "utf8mb4_0900_bin"}, name
        elif name in {"event", "result"}:
            assert column_type == "mediumtext", (table, name)
        elif name in {"applied", "task_version", "applied_events"}:
            assert collation is None, (table, name)
        elif name.endswith("_at"):
            assert column_type == "datetime(6)", (table, name)
        else:
            assert column_type.startswith("varchar("), (table, name)
            assert collation == "utf8mb4_0900_bin", (table, name)
    assert [
        row[1:4]
        for row in await admin.sql(receiver_dsns.admin, KEYS)
        if row[0] not in OF_FEATURES and row[1] not in {"by_task", "by_time", "by_state", "by_event"}
    ] == [
        ("PRIMARY", 1, "consumer_name"),
        ("PRIMARY", 2, "queue_id"),
        ("PRIMARY", 1, "consumer_name"),
        ("PRIMARY", 2, "queue_id"),
        ("PRIMARY", 3, "event_id"),
        ("PRIMARY", 1, "operation_key"),
        ("PRIMARY", 2, "queue_id"),
        ("PRIMARY", 1, "consumer_name"),
        ("PRIMARY", 2, "queue_id"),
        ("PRIMARY", 3, "delivery_id"),
        ("PRIMARY", 1, "consumer_name"),
        ("PRIMARY", 2, "queue_id"),
        ("PRIMARY", 3, "name"),
        ("PRIMARY", 1, "consumer_name"),
        ("PRIMARY", 2, "queue_id"),
        ("PRIMARY", 3, "task_id"),
        ("PRIMARY", 1, "id"),
    ]


def test_schema_sql_says_first_where_the_platforms_tables_are_and_holds_two_statements() -> None:
    assert "the platform's tables live elsewhere" in schema_sql().splitlines()[0]
    assert [statement.split(" (")[0] for statement in ddl()] == [
        "CREATE TABLE receiver_inbox",
        "CREATE TABLE receiver_task_views",
    ]


async def test_a_second_init_is_refused_and_changes_nothing(receiver_dsns: ReceiverDSNs) -> None:
    await init(receiver_dsns.init)
    await admin.sql(receiver_dsns.admin, "ALTER TABLE receiver_task_views COMMENT 'as it was'")
    with pytest.raises(InstallRefused, match="receiver_inbox already exists"):
        await init(receiver_dsns.init)
    (comment,) = await admin.sql(
        receiver_dsns.admin,
        "SELECT TABLE_COMMENT FROM information_schema.TABLES"
        " WHERE TABLE_SCHEMA = DATABASE() AND TABLE_NAME = 'receiver_task_views'",
    )
    assert comment == ("as it was",)


async def test_the_second_table_alone_is_refused_before_the_first_is_made(receiver_dsns: ReceiverDSNs) -> None:
    await admin.sql(receiver_dsns.admin, "CREATE TABLE receiver_task_views (a INT PRIMARY KEY)")
    with pytest.raises(InstallRefused, match="receiver_task_views already exists"):
        await init(receiver_dsns.init)
    assert await tables_of(receiver_dsns.admin) == {"receiver_task_views"}


async def test_a_platforms_database_is_refused_before_any_ddl(platform_dsn: DSN) -> None:
    with pytest.raises(InstallRefused, match="has the platform's tables"):
        await init(platform_dsn)
    assert not await tables_of(platform_dsn) & ALL_TABLES


async def test_init_without_create_is_a_matter_of_configuration(receiver_dsns: ReceiverDSNs) -> None:
    with pytest.raises(NotCommitted) as raised:
        await init(receiver_dsns.run)
    assert (raised.value.errno, raised.value.kind) == (1142, Kind.CONFIGURATION)
    assert await tables_of(receiver_dsns.admin) == set()


async def test_foreign_keys_on_or_to_the_tables_are_seen_by_an_account_that_may_only_create(
    receiver_dsns: ReceiverDSNs, monkeypatch: pytest.MonkeyPatch
) -> None:
    referring = (
        "CREATE TABLE audit (c VARCHAR(64) COLLATE utf8mb4_0900_bin, q VARCHAR(32) COLLATE utf8mb4_0900_bin,"
        " e VARCHAR(32) COLLATE utf8mb4_0900_bin, FOREIGN KEY (c, q, e) REFERENCES receiver_inbox"
        " (consumer_name, queue_id, event_id))"
    )
    monkeypatch.setattr("receiver.core.setup.install.ddl", lambda: (*ddl(), referring))
    await admin.sql(
        receiver_dsns.admin,
        f"GRANT REFERENCES ON `{receiver_dsns.init.database}`.* TO %s@'%%'",
        receiver_dsns.init.user,
    )
    assert await init(receiver_dsns.init) == 1


@pytest.mark.long
@pytest.mark.parametrize(("host", "warnings"), [("127.0.0.1", 0), (ELSEWHERE, 1)])
async def test_an_unverified_database_beyond_loopback_is_warned_of_once(
    ran: Commands, receiver_dsns: ReceiverDSNs, host: str, warnings: int
) -> None:
    dsn = receiver_dsns.init.with_host(host, receiver_dsns.init.hosts[0][1])
    answer = await ran.one("init", variables={"ORBIT_RECEIVER_DSN": dsn.render()})
    assert answer[:2] == (0, "receiver_schema_initialized=true foreign_keys=0\n")
    exposed = [line for line in answer.log if line["message"] == "database connection exposed"]
    assert [line["level"] for line in exposed] == ["warning"] * warnings


async def test_the_run_time_account_needs_three_privileges_on_two_tables_and_no_more(
    receiver: ReceiverDatabase,
) -> None:
    run = receiver.dsns.run
    await receiver.sql(f"REVOKE ALL ON `{run.database}`.* FROM %s@'%%'", run.user)
    for table in ("receiver_inbox", "receiver_task_views"):
        await receiver.sql(f"GRANT SELECT, INSERT, UPDATE ON `{run.database}`.{table} TO %s@'%%'", run.user)

    store = receiver.store()
    answers = [
        await store.apply(an_event(1, version=2)),
        await store.apply(an_event(2, version=1)),
        await store.apply(an_event(2, version=1)),
    ]
    assert [(answer.applied, answer.duplicate) for answer in answers] == [(True, False), (False, False), (False, True)]
