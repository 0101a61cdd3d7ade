"""A handler's statements have the session settings in the DSN, and ours keep our own."""

import os
import random
from contextlib import suppress
from datetime import datetime, timedelta, timezone
from urllib.parse import urlencode

import pymysql
import pytest
from sqlalchemy import text
from sqlalchemy.exc import IntegrityError

from orbit.mysql.connection.blocking import connect_with_defaults
from orbit.mysql.dsn import DSN
from orbit.mysql.errors import Kind, NotCommitted
from orbit.mysql.lane import Lane
from orbit.mysql.statement import Statement
from receiver.core.handler.sql.guard import NotAllowed, StatementGuard
from receiver.core.handler.sql.pipeline import Outgoing, pipeline_of
from receiver.core.inbox.outcome import HandlerFailed
from receiver.core.setup.startup import find_settings_left_out
from tests.support.receiver.fixtures.notes_table import add, apply, notes

pytestmark = [pytest.mark.lowest, pytest.mark.older_mysql]

OTHER_QUOTES = [pytest.param(mode, marks=pytest.mark.medium) for mode in ("ANSI_QUOTES", "NO_BACKSLASH_ESCAPES")]

ALL_VARIABLES = Statement("SHOW SESSION VARIABLES WHERE Variable_name NOT RLIKE '^(timestamp|statement_id|gtid_)'")


def lane_with(receiver, **options):
    return receiver.lane(DSN.parse(f"{receiver.dsns.admin.render()}?{urlencode(options)}"))


async def seen_by_handler(lane, query, number=1):
    rows = []

    async def handler(tx, _):
        rows.extend(await tx.fetch(query))

    await apply(lane, handler, number)
    return rows[-1]


@pytest.mark.with_features
async def test_the_options_of_a_url_reach_the_handler(receiver):
    from receiver.celery.database_url import dsn_of_url

    options = {
        "collation": "utf8mb4_unicode_ci",
        "sql_mode": "ANSI_QUOTES",
        "init_command": "SET sql_mode = CONCAT(@@sql_mode, ',STRICT_ALL_TABLES'); SET time_zone = CONCAT('+08', ':00')",
    }
    lane = receiver.lane(DSN.parse(dsn_of_url(f"{receiver.dsns.admin.render()}?{urlencode(options)}")))
    seen = await seen_by_handler(lane, "SELECT @@collation_connection, @@sql_mode, @@time_zone")
    assert seen == ("utf8mb4_unicode_ci", "ANSI_QUOTES,STRICT_ALL_TABLES", "+08:00")


async def test_our_statements_keep_our_settings(receiver):
    command = (
        "SET NAMES utf8mb4 COLLATE utf8mb4_general_ci, sql_mode = '', sql_select_limit = 1, foreign_key_checks = 0,"
        " auto_increment_increment = 5, group_concat_max_len = 9, optimizer_switch = 'index_merge=off',"
        " sort_buffer_size = 1048576, sql_safe_updates = 1, max_execution_time = 60000, lc_time_names = 'de_DE'"
    )
    lane = lane_with(receiver, init_command=command)
    before = await lane.read(lambda tx: tx.fetch(ALL_VARIABLES), budget_s=30)
    query = "SELECT @@foreign_key_checks, @@auto_increment_increment, @@group_concat_max_len, @@sql_select_limit"
    assert await seen_by_handler(lane, query) == (0, 5, 9, 1)
    assert await lane.read(lambda tx: tx.fetch(ALL_VARIABLES), budget_s=30) == before
    assert await lane.read(find_settings_left_out, budget_s=30) is None


async def test_what_endangers_the_transaction_is_left_out(receiver, lane):
    command = (
        "SET NAMES latin1, autocommit = 1, unique_checks = 0, sql_log_bin = 0, transaction_isolation = 'SERIALIZABLE'"
    )
    lane = lane_with(receiver, init_command=command)

    async def failing(tx, _):
        await tx.execute(add("rolled back"))
        raise LookupError

    with pytest.raises(HandlerFailed):
        await apply(lane, failing)
    assert await notes(receiver) == set()
    query = "SELECT @@unique_checks, @@sql_log_bin, @@transaction_isolation, '🎁'"
    assert await seen_by_handler(lane, query) == (1, 1, "READ-COMMITTED", "🎁")
    reason, _ = await lane.read(find_settings_left_out, budget_s=30)
    assert all(part in reason for part in ("latin1", "unique_checks", "sql_log_bin", "SERIALIZABLE"))


@pytest.mark.parametrize(("names", "warns"), [("utf8", False), ("utf8 COLLATE utf8_bin", True)])
async def test_utf8mb3_only_warns_with_a_chosen_collation(receiver, names, warns):
    lane = lane_with(receiver, init_command=f"SET NAMES {names}")
    assert bool(await lane.read(find_settings_left_out, budget_s=30)) is warns


async def test_a_failing_command_stores_nothing(receiver):
    lane = lane_with(receiver, init_command="SET hunter2 = 1")
    with pytest.raises(NotCommitted, match=r"1193.*init_command") as refused:
        await seen_by_handler(lane, "SELECT 1")
    assert refused.value.kind is Kind.CONFIGURATION
    assert "hunter2" not in str(refused.value)
    assert await receiver.inbox() == []


async def test_the_sample_is_renewed_when_the_server_changes(receiver, lane):
    dsn = f"{receiver.dsns.admin.render()}?{urlencode({'init_command': 'INSERT INTO notes VALUES (UUID_SHORT())'})}"
    async with Lane(DSN.parse(dsn)) as lane:
        for number in (1, 2):
            assert await seen_by_handler(lane, "SELECT @@default_week_format", number) == (0,)
            await lane.hang_up()
        assert len(await notes(receiver)) == 1
        await receiver.sql("SET GLOBAL default_week_format = 3")
        try:
            assert await seen_by_handler(lane, "SELECT @@default_week_format", 3) == (3,)
        finally:
            await receiver.sql("SET GLOBAL default_week_format = DEFAULT")
        await receiver.sql("DROP TABLE notes")  # so the next sample fails, and the last one stands in
        await lane.hang_up()
        assert await seen_by_handler(lane, "SELECT @@default_week_format", 4) == (3,)


@pytest.mark.parametrize("value", ["by card; thanks", datetime(2030, 1, 1, tzinfo=timezone(timedelta(hours=2)))])
async def test_row_count_is_that_of_the_previous_statement(receiver, lane, value):
    async def handler(tx, _):
        await tx.execute(add("paid"))
        booking = text("INSERT INTO notes SELECT CONCAT('booked', LEFT(:value, 0)) WHERE ROW_COUNT() > 0; -- once")
        await tx.execute(booking, {"value": value})

    await apply(lane, handler)
    assert await notes(receiver) == {"paid", "booked"}


async def test_mysql_remembers_a_caught_error(lane):
    async def handler(tx, _):
        await tx.execute(add("twice"))
        with suppress(IntegrityError):
            await tx.connection.execute(add("twice"))
        assert await tx.fetch("SELECT ROW_COUNT(), @@error_count") == [(-1, 1)]

    await apply(lane, handler)


async def test_a_raw_cursor_can_return_dicts(lane):
    def handler(tx, _):
        with tx.connection.connection.cursor(pymysql.cursors.DictCursor) as cursor:
            cursor.execute("SELECT * FROM (SELECT 1 AS id) a, (SELECT 2 AS id) b")
            assert cursor.fetchall() == [{"id": 1, "b.id": 2}]

    await apply(lane, handler)


QUOTING = [("'", "'"), ('"', '"'), ("`", "`"), ("/*", "*/"), ("/*+", "*/"), ("-- ", "\n"), ("#", "\n"), ("", "")]
PIECES = ["'", '"', "`", "\\", "\\\\", "''", "/*", "*/", "/*!", "--", "-- ", "#", "\n", "\r", "\0", " ", "é", "@", "1"]
PIECES += ["$$", "-", "/", "*", "x", "N", "\x7f", *[";SELECT 2 "] * 6]
JOINED_TEXTS = int(os.environ.get("JOINED_TEXTS", "300"))


def random_query(chance, value=1):
    def fragment():
        opening, closing = chance.choice(QUOTING)
        return opening + "".join(chance.choices(PIECES, k=chance.randrange(4))) + closing

    return f"SELECT {fragment()} {value} {fragment()}{fragment()}"


@pytest.mark.medium
@pytest.mark.parametrize("sql_mode", ["", *OTHER_QUOTES])
def test_the_guard_passes_no_text_that_mysql_splits(receiver, sql_mode):
    chance, ran = random.Random(1), 0

    with connect_with_defaults(receiver.dsns.admin) as connection, connection.cursor() as cursor:
        cursor.execute("SET sql_mode = %s", [sql_mode])
        for _ in range(5000):
            guard, sql = StatementGuard(sql_mode), random_query(chance)
            try:
                guard.check(sql, guard.code_of(sql))
                cursor.execute(guard.without_terminator(sql))
            except (NotAllowed, pymysql.Error):
                continue
            ran += ";" in sql
            assert not cursor.nextset(), sql
    assert ran > 100


@pytest.mark.oceanbase
@pytest.mark.parametrize(
    "sql_mode", ["", *OTHER_QUOTES, pytest.param("ANSI_QUOTES,NO_BACKSLASH_ESCAPES", marks=pytest.mark.long)]
)
async def test_joined_statements_run_as_they_do_alone(receiver, sql_mode):
    chance, guard = random.Random(1), StatementGuard(sql_mode)

    def checked_query(value):
        while True:
            with suppress(NotAllowed):
                guard.check(sql := random_query(chance, value), guard.code_of(sql))
                return guard.without_terminator(sql)

    async def rows_or_errno(pipeline, *queries):
        try:
            return [result.rows for result in await pipeline.send([Outgoing(sql) for sql in queries])]
        except pymysql.Error as error:
            return error.args[0]

    async def compare(transaction):
        pipeline, joined = await pipeline_of(transaction), 0
        previous, previous_rows = "SELECT 0", [((0,),)]
        for number in range(JOINED_TEXTS):
            sql = checked_query(number)
            alone = await rows_or_errno(pipeline, sql)
            # This one would close a quote or a comment that the server takes for open.
            closing = "SELECT 0 /* " + chance.choice(["'", '"', "`", "$$"]) + " */"
            together = await rows_or_errno(pipeline, previous, sql, closing)
            if isinstance(alone, int):
                assert together == alone, (previous, sql, closing)
            else:
                assert together == [*previous_rows, *alone, ((0,),)], (previous, sql, closing)
                previous, previous_rows = sql, alone
                joined += guard.can_join(sql)
        return joined

    lane = lane_with(receiver, init_command=f"SET sql_mode = '{sql_mode}'")
    assert await lane.read(compare, budget_s=600) > JOINED_TEXTS / 20
