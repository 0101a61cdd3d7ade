"""What `receiver status` says while everything works, and when something does not."""

from __future__ import annotations

import json
from typing import TYPE_CHECKING, Any

import httpx
import pytest

from orbit.protocol.http.permissions import GRANTED_BY
from orbit.runtime.monitor import Address, alive, monitoring
from receiver.cli.commands.status import collect_status, query_running_receiver
from receiver.core.observe.unanswered import Unanswered
from receiver.core.settings import load_consume_settings
from tests.support.database.admin import named_rows
from tests.support.page_login import AUTH
from tests.support.platform.nodes import Api, fresh_credentials
from tests.support.platform.reviews import Floor, retry
from tests.support.receiver.fixtures.commands import Commands
from tests.support.receiver.fixtures.process import (
    ReceiverProcess,
    cancelled_task,
    message,
    outcome,
    receiver_variables,
    subscribe,
    until_deliveries,
)

if TYPE_CHECKING:
    from pathlib import Path

    import pytest

    from orbit.mysql.dsn import DSN
    from tests.support.platform.nodes import Node
    from tests.support.receiver.fixtures.database import ReceiverDatabase


async def status(ran: Commands, variables: dict[str, str], *options: str) -> tuple[int, dict[str, Any]]:
    answer = await ran.one("status", "--json", *options, variables=variables)
    assert answer.said == []
    return answer.code, json.loads(answer.out)


async def test_something_else_at_the_address_is_a_problem() -> None:
    async with monitoring(Address("127.0.0.1", 0), {"/readyz": alive}) as address:
        assert await query_running_receiver(address) == Unanswered(f"{address} is not the address of a receiver")


@pytest.mark.long
@pytest.mark.oceanbase
async def test_it_asks_the_instance_the_database_and_the_platform(
    ran: Commands,
    tmp_path: Path,
    node: Node,
    credentials: dict[str, Any],
    receiver: ReceiverDatabase,
    api: Api,
    platform_dsn: DSN,
) -> None:
    subscription_id = await subscribe(api)
    variables = receiver_variables(
        tmp_path, url=node.base_url, credentials=credentials, dsn=receiver.dsns.run, subscription_id=subscription_id
    )
    for _ in range(3):
        await cancelled_task(api)

    # Nothing is running yet.
    code, found = await status(ran, variables)
    assert (code, found["problems"]) == (0, [])
    assert (found["inbox_rows_estimate"], found["deliveries_pending"]) == (0, 3)
    assert found["behind_s"] > 0
    assert "oldest_event_at" not in found

    async with ReceiverProcess("consume", "--http", "127.0.0.1:0", variables=variables) as process:
        (line,) = await process.logged(message("monitoring"))
        await process.logged(outcome("applied"), count=3)
        await until_deliveries(platform_dsn, subscription_id, lambda rows: {row["state"] for row in rows} == {"ACKED"})
        code, found = await status(ran, variables, "--http", line["address"])
    assert (code, found["problems"], found["receiver"]) == (0, [], "ready")
    assert found["events_since_start"] == {"applied": 3}
    assert found["events_last_15_min"] == {"stored": 3, "not_stored": 0}
    assert found["stored_last_24_h"] == 3
    assert found["oldest_event_at"] <= found["newest_event_at"]
    assert found["last_applied_at"] is not None

    # It was killed, one delivery has no attempts left and one fails again and again, and the database is not there.
    await named_rows(
        platform_dsn, "UPDATE deliveries SET state = 'EXPIRED' WHERE subscription_id = %s LIMIT 1", subscription_id
    )
    await named_rows(
        platform_dsn,
        "UPDATE deliveries SET state = 'PENDING', attempts = 3 WHERE subscription_id = %s AND state = 'ACKED' LIMIT 1",
        subscription_id,
    )
    variables["ORBIT_RECEIVER_DSN"] = "mysql://user:password@127.0.0.1:1/receiver"
    code, found = await status(ran, variables, "--http", line["address"])
    assert (code, found["deliveries_expired"], found["deliveries_pending"]) == (1, 1, 1)
    again, expired, database, instance = sorted(found["problems"])
    assert "connect to 127.0.0.1:1" in database
    assert again.startswith("Orbit: An event was sent at least 3 times and is not acknowledged")
    assert expired.endswith("receiver quarantine redeliver")
    assert instance == "receiver: no answer (ConnectionRefusedError)"


async def test_a_capped_count_is_marked_and_a_full_window_larger_than_a_page_is_noticed(
    variables: dict[str, str], api: Api, platform_dsn: DSN, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("receiver.core.observe.backlog.PAGE_SIZE", 2)
    subscription_id = await subscribe(api, window=3)
    settings = load_consume_settings(variables | {"ORBIT_SUBSCRIPTION_ID": subscription_id})
    for expected in ((1, None), (2, None), (2, True)):
        await cancelled_task(api)
        found = await collect_status(settings, None)
        assert (found["deliveries_pending"], found.get("deliveries_pending_capped")) == expected

    await named_rows(
        platform_dsn, "UPDATE deliveries SET state = 'EXPIRED' WHERE subscription_id = %s", subscription_id
    )
    found = await collect_status(settings, None)
    assert found["deliveries_expired"] == 3
    assert any("No other events are sent" in problem for problem in found["problems"])


async def test_one_outage_is_one_problem(
    ran: Commands, variables: dict[str, str], receiver: ReceiverDatabase, api: Api
) -> None:
    async with ReceiverProcess("consume", "--http", "127.0.0.1:0", variables=variables) as process:
        (line,) = await process.logged(message("monitoring"))
        await process.logged(message("consuming"))
        await receiver.sql("RENAME TABLE receiver_inbox TO elsewhere")
        await cancelled_task(api)
        await process.logged(message("database unavailable"))

        # The receiver, its failed database and the command itself all notice the same.
        _, found = await status(ran, variables, "--http", line["address"])
        assert found["receiver"] == "not ready"
        (problem,) = found["problems"]
        assert problem.startswith("database: ")
        assert "receiver init" in problem


@pytest.mark.long
@pytest.mark.with_features
async def test_open_reviews_are_counted_and_are_no_problem(
    ran: Commands, variables: dict[str, str], node: Node, api: Api
) -> None:
    async with Floor.open(node.base_url, api) as floor:
        first, *_ = [await floor.under_review() for _ in range(3)]
    await retry(api, first.task.task_id)
    answer = await ran.one("status", variables=variables)
    last = 'tasks_needing_review=2 tasks_not_started=0 verdict="2 tasks need a person"'
    assert (answer.code, answer.out.strip().endswith(last)) == (0, True)
    assert answer.said == ["tasks that need review: 2; see: receiver tasks"]
    async with ReceiverProcess("consume", "--page", "127.0.0.1:0", variables=variables) as process:
        (line,) = await process.logged(message("page"))
        async with httpx.AsyncClient(auth=AUTH, trust_env=False, timeout=30) as browser:
            assert "2; see: orbit task list" in (await browser.get(line["url"] + "results")).text


async def test_reviews_are_absent_without_the_permission_to_read_tasks(
    ran: Commands, tmp_path: Path, node: Node, receiver: ReceiverDatabase, platform_dsn: DSN
) -> None:
    weak = await fresh_credentials(platform_dsn, permissions=GRANTED_BY["--event-access"])
    async with Api(node.base_url, weak) as api:
        subscription_id = await subscribe(api)
    variables = receiver_variables(
        tmp_path, url=node.base_url, credentials=weak, dsn=receiver.dsns.run, subscription_id=subscription_id
    )
    code, found = await status(ran, variables)
    assert (code, "tasks_needing_review" in found) == (0, False)
