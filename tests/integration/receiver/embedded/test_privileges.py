"""What an embedded start says to an account that cannot read."""

import pytest

from tests.support.receiver.fixtures.commands import ran
from tests.support.receiver.fixtures.embedded import APP


@pytest.mark.parametrize("left", ["INSERT, UPDATE, DELETE", pytest.param("CREATE", marks=pytest.mark.long)])
async def test_the_printed_grant_lets_the_worker_start(embedded, left):
    await embedded.sql("REVOKE ALL, GRANT OPTION FROM %s", embedded.dsn.user)
    await embedded.sql(f"GRANT {left} ON `{embedded.dsn.database}`.* TO %s", embedded.dsn.user)
    refused = await ran.one("work", APP, variables=embedded.variables)
    assert refused.code == 1
    _, found, grant = refused.said[-1].partition("run: GRANT ")
    assert found, refused.said[-1]
    await embedded.sql(f"GRANT {grant}")
    async with embedded.working():
        pass
