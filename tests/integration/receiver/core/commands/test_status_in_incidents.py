"""What `receiver status` says from a plain shell, while results cannot be stored or Orbit does not answer."""
# ruff: noqa: F811 - the fixture is imported

import pytest

from orbit.runtime.monitor import Address, health, monitoring
from receiver import Receiver
from receiver.cli.commands.status import collect_status
from receiver.core.settings import load_consume_settings
from tests.integration.receiver.core.commands.test_failures import shop  # noqa: F401
from tests.support.database.admin import named_rows
from tests.support.processes.waiting import eventually, until

NOT_STORED = "delivered, but not stored"
A_WHILE_AGO = "UTC_TIMESTAMP(6) - INTERVAL 50 SECOND"
TABLE_IS_FULL = (
    "CREATE TRIGGER no_room BEFORE INSERT ON receiver_inbox FOR EACH ROW"
    " IF NEW.event_id NOT LIKE 'rehearsal-%%' THEN SIGNAL SQLSTATE 'HY000' SET MYSQL_ERRNO = 1114; END IF"
)


async def problems(shop):
    return " ".join((await collect_status(load_consume_settings(shop.variables), None))["problems"])


async def age_subscription(shop, time=A_WHILE_AGO):
    change = f"UPDATE subscriptions SET updated_at = {time} WHERE subscription_id = %s"
    await named_rows(shop.platform, change, shop.variables["ORBIT_SUBSCRIPTION_ID"])


async def test_transactions_that_fail_while_the_probes_pass_are_a_problem(shop, caplog):
    await shop.tables.sql(TABLE_IS_FULL)
    async with Receiver(variables=shop.variables):
        await shop.results("first")
        await until(lambda: "database unavailable" in caplog.text)
        await age_subscription(shop)
        assert await problems(shop) == ""
        await until(lambda: caplog.text.count("database unavailable") == 3)
    await shop.change(f"created_at = {A_WHILE_AGO}")
    assert NOT_STORED in await problems(shop)
    await age_subscription(shop, "UTC_TIMESTAMP(6)")  # it was just resumed
    assert await problems(shop) == ""
    await age_subscription(shop)
    await shop.change("cause = 'retry'")
    assert await problems(shop) == ""


@pytest.mark.long
@pytest.mark.timeout(120)
async def test_it_says_so_within_a_minute(shop):
    await shop.tables.sql(TABLE_IS_FULL)
    async with shop.receiver() as process:
        await process.logged(lambda line: line["message"] == "consuming")
        await shop.results("first")
        assert NOT_STORED in await eventually(lambda: problems(shop), within_s=59)


@pytest.mark.long
@pytest.mark.with_features
async def test_the_advice_only_names_the_quarantine_for_results_that_it_has(shop):
    async def advice():
        return (await shop.run("status")).said[-1]

    lost, _ = await shop.fail("order-1", "order-2")
    assert ("quarantine list" in (said := await advice()), "log" in said) == (True, False)
    await shop.change(
        "cause = 'unavailable: connection lost'", f"delivery_id = '{(await shop.deliveries())[lost]['delivery_id']}'"
    )
    await shop.tables.sql("DELETE FROM receiver_quarantine WHERE task_id = %s", lost)
    assert ("quarantine list" in (said := await advice()), "log" in said) == (True, True)
    await shop.change("cause = 'unavailable: connection lost'")
    await shop.tables.sql("DELETE FROM receiver_quarantine")
    assert ("quarantine" in (said := await advice()), "log" in said) == (False, True)


async def test_without_orbit_and_a_subscription_id_the_database_is_still_reported(shop):
    async def unavailable():
        return health({"database": "no answer"})

    await shop.fail("order-1")
    variables = {name: value for name, value in shop.variables.items() if name != "ORBIT_SUBSCRIPTION_ID"}
    async with monitoring(Address("127.0.0.1", 0), {"/v1/permissions": unavailable}) as address:
        answer = await shop.run("status --json", variables | {"ORBIT_URL": f"http://{address}"})
    (status,) = answer.objects
    assert (answer.code, status["quarantined"], "verdict" in status) == (1, 1, False)
    assert any("503" in problem for problem in status["problems"])
    assert (await shop.run("status", variables | {"RECEIVER_NAME": "misspelt"})).code == 2
