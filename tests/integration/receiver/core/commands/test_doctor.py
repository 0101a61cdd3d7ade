"""`receiver doctor` finds everything that is wrong at once, and nothing where `consume` would start."""

from __future__ import annotations

from typing import TYPE_CHECKING
from unittest.mock import ANY

import pytest

from receiver.cli.commands.doctor import diagnose
from receiver.cli.commands.status import collect_status
from receiver.core.inbox.unchecked import UncheckedStore
from receiver.core.settings import load_consume_settings, load_settings
from receiver.testing import make_event
from tests.support.database import admin
from tests.support.database.admin import session
from tests.support.receiver.fixtures.commands import Commands
from tests.support.receiver.fixtures.process import cancelled_task

if TYPE_CHECKING:
    from tests.support.platform.nodes import Api
    from tests.support.receiver.fixtures.database import ReceiverDatabase


async def found(variables: dict[str, str]) -> list[tuple[str, str, str]]:
    """State, check and detail of each line."""
    return [(one.state.value, one.check, one.detail or "") async for one in diagnose(variables)]


@pytest.mark.with_features
async def test_a_receiver_that_can_start_has_no_problems(
    ran: Commands, receiver: ReceiverDatabase, variables: dict[str, str]
) -> None:
    assert ("warning", "COMMIT", ANY) in await found(variables)
    scope = load_settings(variables).scope
    await UncheckedStore(receiver.lane(), **scope, on_result=None).apply(make_event(1, queue_id=scope["queue_id"]))
    answer = await ran.one("doctor", variables=variables)
    code, out = answer[:2]
    names = ("settings", "subscription", "server and tables", "storing an event", "COMMIT", "relay", "binding")
    lines = [line.partition(":")[0] for line in out.splitlines()]
    assert (code, lines, answer.said) == (0, [f"ok       {name}" for name in names], [])

    mistyped = await found(variables | {"RECEIVER_HANDLER": "no_such_module:on_result"})
    (why,) = [detail for _, check, detail in mistyped if check == "COMMIT"]
    assert "settings" in why


async def test_several_problems_are_found_at_once(
    receiver: ReceiverDatabase, variables: dict[str, str], api: Api
) -> None:
    run = receiver.dsns.run
    await cancelled_task(api)
    await receiver.sql("ALTER TABLE receiver_inbox ADD UNIQUE KEY too_much (event_sha256)")
    await receiver.sql(f"REVOKE UPDATE ON `{run.database}`.* FROM %s@'%%'", run.user)
    problems = await found(variables | {"ORBIT_SUBSCRIPTION_ID": "0" * 32})
    assert [(state, check) for state, check, _ in problems] == [
        ("ok", "settings"),
        ("failed", "subscription"),
        ("failed", "server and tables"),
        ("failed", "storing an event"),
        ("warning", "COMMIT"),
        ("failed", "server and tables"),
    ]
    assert problems[2][2] == "receiver_inbox unique key is (event_sha256), needed: none such"
    assert "error 1142" in problems[3][2]

    del variables["ORBIT_URL"]
    (settings, *others) = await found(variables)
    assert settings == ("failed", "settings", "ORBIT_URL: is not set")
    assert [(state, check) for state, check, _ in others] == [
        ("failed", "server and tables"),
        ("failed", "storing an event"),
        ("warning", "COMMIT"),
        ("failed", "server and tables"),
    ]


async def test_the_advised_grant_can_be_pasted(receiver: ReceiverDatabase, variables: dict[str, str]) -> None:
    run = receiver.dsns.run
    await receiver.sql(f"REVOKE UPDATE ON `{run.database}`.* FROM %s@'%%'", run.user)
    (check,) = [one async for one in diagnose(variables) if one.check == "storing an event"]
    await receiver.sql(check.advice.partition("run: ")[2])
    assert {state for state, name, _ in await found(variables) if name == "storing an event"} == {"ok"}


async def test_an_account_without_free_connections_learns_of_its_limit(
    receiver: ReceiverDatabase, variables: dict[str, str]
):
    run = receiver.dsns.run
    await receiver.sql("ALTER USER %s@'%%' WITH MAX_USER_CONNECTIONS 1", run.user)
    async with session(run):
        (detail,) = [detail for _, name, detail in await found(variables) if name == "server and tables"]
    assert "(error 1226)" in detail
    assert "MAX_USER_CONNECTIONS" in detail


async def test_a_refused_credential_needs_a_new_one(variables: dict[str, str]) -> None:
    refused = variables | {"ORBIT_TOKEN": "x" * 43}
    (check,) = [one async for one in diagnose(refused) if one.check == "subscription"]
    assert "UNAUTHENTICATED" in str(check.detail)
    assert "a new credential" in str(check.advice)


async def test_a_paused_subscription_and_an_account_that_may_drop_are_warnings(
    receiver: ReceiverDatabase, variables: dict[str, str], api: Api
) -> None:
    run = receiver.dsns.run
    role = f"{run.user}role"
    await api.http.post(f"/v1/subscriptions/{variables['ORBIT_SUBSCRIPTION_ID']}/pause")
    await receiver.sql("ALTER TABLE receiver_inbox ADD KEY by_date (accepted_at)")
    await receiver.sql("CREATE TABLE old_orders (id INT) ENGINE = MyISAM")
    variables["RECEIVER_HANDLER"] = "tests.support.receiver.handlers.shop_handler:on_result"
    await receiver.sql(f"CREATE ROLE `{role}`")
    try:
        await receiver.sql(f"GRANT DELETE, DROP ON `{run.database}`.* TO `{role}`")
        await receiver.sql(f"GRANT `{role}` TO %s@'%%'", run.user)
        await receiver.sql(f"SET DEFAULT ROLE `{role}` TO %s@'%%'", run.user)
        warnings = [(check, detail) for state, check, detail in await found(variables) if state == "warning"]
    finally:
        await receiver.sql(f"DROP ROLE `{role}`")
    assert warnings == [
        ("COMMIT", ANY),
        ("server and tables", "added index receiver_inbox.by_date"),
        ("server and tables", "the account may also DROP"),
        ("your function", f"MySQL cannot roll back changes of {run.database}.old_orders"),
        ("subscription", "The subscription is paused"),
    ]


async def test_only_an_account_without_a_handler_is_warned_that_it_may_delete(receiver, variables):
    run = receiver.dsns.run
    await receiver.sql(f"GRANT DELETE ON `{run.database}`.* TO %s@'%%'", run.user)
    warning = ("warning", "server and tables", "the account may also DELETE")
    assert warning in await found(variables)
    assert warning not in await found(
        variables | {"RECEIVER_HANDLER": "tests.support.receiver.handlers.shop_handler:on_result"}
    )


async def test_it_warns_of_what_status_finds(receiver, variables, api, platform_dsn):
    for _ in range(2):
        await cancelled_task(api)
    change = "UPDATE deliveries SET state = %s WHERE subscription_id = %s AND state = 'PENDING' LIMIT 1"
    for state in ("EXPIRED", "ACKED"):
        await admin.sql(platform_dsn, change, state, variables["ORBIT_SUBSCRIPTION_ID"])

    problems = (await collect_status(load_consume_settings(variables), None))["problems"]
    warnings = [detail for _, check, detail in await found(variables) if detail and check not in {"COMMIT", "relay"}]
    assert len(problems) == 2
    assert all(warning in problem for warning, problem in zip(warnings, problems, strict=True))
