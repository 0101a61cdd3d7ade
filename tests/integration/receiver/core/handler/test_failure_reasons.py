"""A handler's failure names MySQL's error and a reason, but nothing of the data."""

import asyncio
import traceback
from contextlib import suppress

import pytest
import sqlalchemy as sa

from orbit.mysql.errors import Kind, StatementFailed
from receiver.core.inbox.outcome import HandlerFailed
from tests.support.database.admin import sql
from tests.support.receiver.fixtures.notes_table import BUDGET_S, Note, apply
from tests.support.timeouts import timing_out


class DjangosError(Exception):
    __module__ = "django.db.utils"


def raising(error):
    def handler(*_):
        raise error

    return handler


@pytest.mark.parametrize(
    ("handler", "errno", "reason"),
    [
        (lambda tx, _: tx.execute("DELETE FROM receiver_task_views"), 1142, "GRANT it"),
        (lambda tx, _: tx.execute("SELECT secret FROM receiver_task_views"), 1054, "column"),
        (lambda tx, _: tx.execute("SELECT 1 = :secret", {"secret": [1]}), None, "a list is not one value"),
        (lambda tx, _: tx.connection.engine.connect(), None, "use transaction.connection"),
        (raising(DjangosError(1062, "secret")), 1062, ""),
        (raising(StatementFailed(1406, Kind.DATA, "our own words")), 1406, "our own words"),
    ],
    ids=["privilege", "column", "list", "connection", "Django", "lane"],
)
async def test_the_number_and_the_reason(receiver, handler, errno, reason):
    with pytest.raises(HandlerFailed) as failed:
        await apply(receiver.lane(), handler)
    assert failed.value.errno == errno
    assert reason in failed.value.reason
    assert "secret" not in str(failed.value)


async def test_a_queued_statement_that_needs_a_query_first_is_refused(lane):
    key = sa.Column("name", sa.String, primary_key=True, default=sa.func.uuid())

    async def handler(tx, _):
        tx.execute_later(sa.Table("notes", sa.MetaData(), key).insert())

    with pytest.raises(HandlerFailed, match="needs a query first"):
        await apply(lane, handler)


async def test_a_statement_that_is_larger_than_a_packet_is_no_outage(receiver, lane):
    ((limit,),) = await sql(receiver.dsns.admin, "SELECT @@GLOBAL.max_allowed_packet")
    await receiver.sql("SET GLOBAL max_allowed_packet = 65536")
    try:
        with pytest.raises(HandlerFailed, match="max_allowed_packet"):
            await apply(lane, lambda tx, _: tx.execute("DO :text", {"text": "x" * 65536}))
        with pytest.raises(HandlerFailed, match=r"NotAllowed.*max_allowed_packet"):
            await apply(lane, lambda tx, _: tx.execute_later("DO :text", {"text": "x" * 65536}))
    finally:
        await receiver.sql("SET GLOBAL max_allowed_packet = %s", limit)


async def test_a_function_that_ignores_its_time_limit_has_failed(lane, monkeypatch):
    monkeypatch.setattr("receiver.core.inbox.calls.run.COMMIT_RESERVE_S", BUDGET_S - 77)
    begun = asyncio.Event()

    async def stubborn(*_):
        begun.set()
        with suppress(asyncio.CancelledError):
            await asyncio.Event().wait()

    async with timing_out(77, after=begun):
        with pytest.raises(HandlerFailed, match="TimeoutError"):
            await apply(lane, stubborn)


async def test_a_caught_error_of_a_flush_fails_the_event(lane):
    def handler(tx, _):
        with suppress(Exception):
            tx.session.begin_nested()
            tx.session.add(Note(name="too long" * 20))
            tx.session.flush()

    with pytest.raises(HandlerFailed, match="failed flush"):
        await apply(lane, handler)


async def test_the_traceback_of_a_queued_statement_has_only_the_users_lines(lane):
    with pytest.raises(HandlerFailed) as failed:
        await apply(lane, lambda tx, _: tx.execute_later("DELETE FROM missing"))
    assert [frame.filename for frame in traceback.extract_tb(failed.value.error.__traceback__)] == [__file__]
