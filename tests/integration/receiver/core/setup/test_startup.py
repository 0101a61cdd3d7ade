"""Start-up on a real MySQL: the right tables pass, each wrong one is refused by name."""

from __future__ import annotations

import asyncio
from typing import TYPE_CHECKING

import pytest
from structlog.testing import capture_logs

from orbit.mysql.errors import NotCommitted
from receiver.core.setup.startup import DatabaseRefused, check_at_start, check_essentials
from tests.support.database.servers import receiver_accounts
from tests.support.receiver.fixtures.database import ReceiverDatabase, receiver_database
from tests.support.wire.events import an_event, an_id

if TYPE_CHECKING:
    from orbit.sandbox import MySQLServer


async def test_what_init_made_is_accepted_with_the_run_time_account(receiver: ReceiverDatabase) -> None:
    await check_at_start(receiver.lane())


@pytest.mark.parametrize(
    ("change", "problem"),
    [
        ("DROP TABLE receiver_task_views", "receiver_task_views is absent, needed: a table"),
        (
            "ALTER TABLE receiver_inbox MODIFY event_id VARCHAR(32) COLLATE utf8mb4_0900_ai_ci NOT NULL",
            "receiver_inbox.event_id collation is utf8mb4_0900_ai_ci, needed: utf8mb4_0900_bin",
        ),
        (
            "ALTER TABLE receiver_inbox MODIFY event_id VARCHAR(32) COLLATE utf8mb4_bin NOT NULL",
            "receiver_inbox.event_id collation is utf8mb4_bin, needed: utf8mb4_0900_bin",
        ),
        (
            "ALTER TABLE receiver_task_views MODIFY result JSON NULL",
            "receiver_task_views.result type is json, needed: mediumtext",
        ),
        (
            "ALTER TABLE receiver_task_views MODIFY result MEDIUMTEXT NOT NULL",
            "receiver_task_views.result null is not allowed, needed: allowed",
        ),
        (
            "ALTER TABLE receiver_task_views MODIFY task_version BIGINT NOT NULL",
            "receiver_task_views.task_version type is bigint, needed: bigint unsigned",
        ),
        (
            "ALTER TABLE receiver_inbox DROP PRIMARY KEY, ADD PRIMARY KEY (queue_id, event_id)",
            "receiver_inbox primary key is (queue_id, event_id), needed: (consumer_name, queue_id, event_id)",
        ),
        (
            "ALTER TABLE receiver_inbox ADD UNIQUE KEY uq_digest (event_sha256)",
            "receiver_inbox unique key is (event_sha256), needed: none such",
        ),
        ("ALTER TABLE receiver_inbox DROP COLUMN accepted_at", "receiver_inbox.accepted_at is absent, needed: present"),
        (
            "ALTER TABLE receiver_inbox ADD note INT NOT NULL",
            "receiver_inbox.note is an added column without a default, needed: a default, or NULL allowed",
        ),
        ("ALTER TABLE receiver_task_views ENGINE = MyISAM", "receiver_task_views engine is MyISAM, needed: InnoDB"),
    ],
)
async def test_what_breaks_a_rule_is_refused_by_name_at_a_start_and_after_an_outage(
    receiver: ReceiverDatabase, change: str, problem: str
) -> None:
    await receiver.sql(change)
    for check in (check_at_start, check_essentials):
        with pytest.raises(DatabaseRefused) as raised:
            await check(receiver.lane())
        assert problem in str(raised.value)


async def test_a_foreign_key_refuses_a_start_and_lets_a_running_receiver_go_on(receiver: ReceiverDatabase) -> None:
    await receiver.sql("CREATE TABLE consumers (name VARCHAR(64) COLLATE utf8mb4_0900_bin PRIMARY KEY)")
    await receiver.sql(
        "ALTER TABLE receiver_inbox ADD CONSTRAINT fk FOREIGN KEY (consumer_name) REFERENCES consumers (name)"
    )
    with pytest.raises(DatabaseRefused, match="receiver_inbox foreign key is fk, needed: none"):
        await check_at_start(receiver.lane())
    await check_essentials(receiver.lane())


async def test_what_was_added_is_named_in_one_warning_and_refuses_nothing(receiver: ReceiverDatabase) -> None:
    await receiver.sql("ALTER TABLE receiver_inbox ADD COLUMN dba_note VARCHAR(20) NULL, ADD KEY by_date (accepted_at)")
    await receiver.sql("CREATE TRIGGER watch BEFORE INSERT ON receiver_inbox FOR EACH ROW SET @seen = 1")
    await check_essentials(receiver.lane())
    await receiver.probe().rehearse()
    with capture_logs() as logs:
        await check_at_start(receiver.lane(receiver.dsns.admin))
    (line,) = logs
    assert (line["log_level"], line["found"]) == (
        "warning",
        "added column receiver_inbox.dba_note; added index receiver_inbox.by_date; added trigger receiver_inbox.watch",
    )


@pytest.mark.long
async def test_a_server_that_may_lose_what_it_confirmed_is_refused_by_the_names_of_its_settings(
    own_mysql: MySQLServer,
) -> None:
    accounts = await asyncio.to_thread(lambda: receiver_accounts(own_mysql, own_mysql.create_database("receiver")))
    async with receiver_database(accounts) as receiver:
        await check_at_start(receiver.lane())
        await receiver.sql(
            "SET GLOBAL innodb_flush_log_at_trx_commit = 2, sync_binlog = 0, max_allowed_packet = 1048576"
        )
        with pytest.raises(DatabaseRefused) as raised:
            await check_at_start(receiver.lane())
    assert "; ".join(map(str, raised.value.problems)) == (
        "innodb_flush_log_at_trx_commit is 2, needed: 1; sync_binlog is 0, needed: 1;"
        " max_allowed_packet is 1048576, needed: at least 4194304"
    )


async def test_a_rehearsal_passes_with_the_run_time_account_and_leaves_nothing(receiver: ReceiverDatabase) -> None:
    await receiver.probe().rehearse()
    assert await receiver.inbox() == await receiver.views() == []


@pytest.mark.parametrize(
    ("change", "errno"),
    [
        ("REVOKE INSERT ON `{database}`.* FROM '{user}'@'%'", 1142),
        ("REVOKE UPDATE ON `{database}`.* FROM '{user}'@'%'", 1142),
        ("REVOKE SELECT ON `{database}`.* FROM '{user}'@'%'", 1143),
        ("DROP TABLE receiver_task_views", 1146),
    ],
)
async def test_a_rehearsal_meets_whatever_an_event_would_meet(
    receiver: ReceiverDatabase, change: str, errno: int
) -> None:
    run = receiver.dsns.run
    await receiver.sql(change.format(database=run.database, user=run.user))
    with pytest.raises(NotCommitted) as raised:
        await receiver.probe().rehearse()
    assert raised.value.errno == errno


async def test_a_rehearsal_sends_each_statement_of_an_event_alone_and_in_a_group(receiver: ReceiverDatabase) -> None:
    async def shapes() -> set[str]:
        digests = "SELECT DIGEST_TEXT FROM performance_schema.events_statements_summary_by_digest"
        rows = await receiver.sql(f"{digests} WHERE SCHEMA_NAME = DATABASE()")
        return {row["DIGEST_TEXT"] for row in rows if "`receiver_" in row["DIGEST_TEXT"]}

    await receiver.sql("TRUNCATE performance_schema.events_statements_summary_by_digest")
    await receiver.probe().rehearse()
    rehearsed = await shapes()
    store = receiver.queue()
    await asyncio.gather(*(store.apply(an_event(number, task_id=an_id(number, kind="f"))) for number in (1, 2)))
    for number, version in ((3, 2), (4, 1), (4, 1)):
        await store.apply(an_event(number, version=version))
    assert await shapes() == rehearsed != set()
