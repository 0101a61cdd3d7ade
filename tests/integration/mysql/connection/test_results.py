"""Rows that the lanes read, compared with those of PyMySQL, whose types the project relies on."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

import pytest

from orbit.mysql.errors import NotCommitted
from orbit.mysql.lane import Lane
from orbit.mysql.statement import Statement
from tests.support.database import admin
from tests.support.database.lanes import PATIENT

if TYPE_CHECKING:
    from orbit.sandbox import MySQLServer

pytestmark = [pytest.mark.lowest, pytest.mark.older_mysql]

VALUES: Final = {
    "integers": "SELECT 0, -1, 18446744073709551615, CAST(7 AS SIGNED), TRUE, YEAR('2026-01-01')",
    "fractions": "SELECT 1.50, -0.0e0, 1e300, CAST(2.50 AS DECIMAL(9, 3)), 0.1e0",
    "times": "SELECT TIMESTAMP('2026-12-17 01:02:03'), TIMESTAMP('2026-12-17 01:02:03.000100'), DATE('2026-12-17'),"
    " TIME('-25:00:01.5'), CAST('0000-00-00 00:00:00' AS DATETIME), CAST('2026-00-00' AS DATE)",
    "texts": "SELECT '', 'ü 😀', REPEAT('ü', 125), REPEAT('x', 250), REPEAT('x', 251), REPEAT('x', 70000), NULL",
    "bytes": "SELECT X'00FF', CAST('x' AS BINARY), b'101', NULL",
    "JSON": "SELECT JSON_OBJECT('a', 1.50, 'ü', NULL), JSON_ARRAY()",
    "several rows": "VALUES ROW(1, 'a'), ROW(NULL, NULL), ROW(3, '')",
    "rows like an end": "SELECT REPEAT('x', 16777216 + 5), 1",
    "no rows": "SELECT 1, 'a' FROM (SELECT 1) AS one WHERE FALSE",
}


@pytest.mark.parametrize("text", VALUES.values(), ids=VALUES.keys())
async def test_rows_have_the_values_and_types_of_the_driver(mysql: MySQLServer, text: str) -> None:
    expected = await admin.sql(mysql.admin, text)
    async with Lane(mysql.admin, PATIENT) as lane:
        for _ in range(2):  # the second time, the descriptions of the columns are known
            found = await lane.read(lambda tx: tx.fetch(Statement(text)), budget_s=10)
            assert found == expected
            assert [[type(one) for one in row] for row in found] == [[type(one) for one in row] for row in expected]


async def test_an_error_after_the_first_rows_is_raised(mysql: MySQLServer) -> None:
    """The server finds the wrong value when it has already sent others."""
    text = "SELECT JSON_EXTRACT(text, '$') FROM (VALUES ROW('1'), ROW('2'), ROW('{')) AS rows_of (text)"
    async with Lane(mysql.admin, PATIENT) as lane:
        with pytest.raises(NotCommitted) as caught:
            await lane.read(lambda tx: tx.fetch(Statement(text)), budget_s=10)
        assert caught.value.errno == 3141
        assert await lane.read(lambda tx: tx.fetch(Statement("SELECT 1")), budget_s=10) == [(1,)]
