"""What a user's statements need on OceanBase, whose parser and variables are not MySQL's."""

import pymysql
import pytest

from orbit.mysql.dsn import DSN
from orbit.mysql.lane import Lane
from orbit.mysql.statement import Statement

pytestmark = pytest.mark.oceanbase


async def test_the_server_refuses_a_second_statement(receiver_dsns):
    async def work(transaction):
        await transaction.together((Statement("DO 0"), {}), (Statement("DO 1"), {}))
        with pytest.raises(pymysql.ProgrammingError, match="1149"):
            await transaction.run_as_application(b"DO 0; COMMIT")

    async with Lane(receiver_dsns.admin) as lane:
        await lane.read(work, budget_s=30)


async def test_the_session_settings_are_taken_over(receiver_dsns):
    async with Lane(DSN.parse(f"{receiver_dsns.admin.render()}?sql_mode=ANSI_QUOTES")) as lane:
        result = await lane.read(lambda tx: tx.run_as_application(b"SELECT @@sql_mode"), budget_s=30)
        assert result.rows == (("ANSI_QUOTES",),)
        assert (await lane.read(lambda tx: tx.application(), budget_s=30)).left_out == ()
