"""On MySQL, a trigger may refuse a row with a number that means an outage on OceanBase."""

import pytest

from receiver import Receiver
from tests.support.processes.waiting import eventually
from tests.support.receiver.fixtures.process import cancelled_task, receiver_variables, subscribe, until_deliveries
from tests.support.receiver.handlers import shop_handler


@pytest.mark.long
@pytest.mark.parametrize("errno", [8001, 4013, 6005])  # there: starting, no memory, and a locked row
async def test_only_the_refused_result_fails(receiver, tmp_path, node, credentials, api, platform_dsn, errno):
    subscription_id = await subscribe(api)
    refused, other = await cancelled_task(api), await cancelled_task(api)
    await receiver.sql(shop_handler.TABLE)
    await receiver.sql(
        "CREATE TRIGGER guard BEFORE INSERT ON orders FOR EACH ROW"
        " IF NEW.task_id = %s THEN SIGNAL SQLSTATE '45000' SET MYSQL_ERRNO = %s; END IF",
        refused,
        errno,
    )
    variables = receiver_variables(
        tmp_path, url=node.base_url, credentials=credentials, dsn=receiver.dsns.admin, subscription_id=subscription_id
    )
    async with Receiver(shop_handler.on_result, variables=variables):
        await until_deliveries(platform_dsn, subscription_id, lambda rows: any(row["state"] == "ACKED" for row in rows))
        found = await eventually(lambda: receiver.sql("SELECT task_id, reason FROM receiver_quarantine"), bool)
    assert found == [{"task_id": refused, "reason": "handler_failed"}]
    assert await receiver.sql("SELECT task_id FROM orders") == [{"task_id": other}]
