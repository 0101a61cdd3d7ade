import pytest

from tests.support.database.admin import named_rows as sql
from tests.support.receiver.fixtures.history import history  # noqa: F401 - a fixture
from tests.support.receiver.fixtures.process import cancelled_task, receiver_variables, subscribe, until_deliveries


@pytest.fixture
async def variables(tmp_path, node, credentials, receiver, api):
    return receiver_variables(
        tmp_path,
        url=node.base_url,
        credentials=credentials,
        dsn=receiver.dsns.run,
        subscription_id=await subscribe(api),
    )


@pytest.fixture
def results(api, platform_dsn, variables):
    """Cause results, wait until they are acknowledged, and make them old enough for a checkpoint."""

    async def cause(count):
        subscription_id = variables["ORBIT_SUBSCRIPTION_ID"]
        tasks = [await cancelled_task(api) for _ in range(count)]
        await until_deliveries(
            platform_dsn, subscription_id, lambda rows: {row["state"] for row in rows} == {"ACKED"}, within_s=90
        )
        older = "UPDATE deliveries SET created_at = created_at - INTERVAL 1 HOUR WHERE subscription_id = %s"
        await sql(platform_dsn, older, subscription_id)
        return tasks

    return cause
