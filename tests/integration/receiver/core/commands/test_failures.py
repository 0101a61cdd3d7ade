"""What a person sees of results that fail, and what the advised commands do to the user's table."""

from __future__ import annotations

import asyncio
import shlex
import signal
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any

import pytest

from receiver.core.records.quarantine import MAX_EVENTS
from tests.integration.receiver.core.commands.test_permissions import CONSUME, narrow
from tests.support.database.admin import named_rows
from tests.support.processes.waiting import eventually
from tests.support.receiver.fixtures.process import ReceiverProcess, deliveries, message, receiver_variables
from tests.support.receiver.handlers import failing_handler

if TYPE_CHECKING:
    from pathlib import Path

    from orbit.mysql.dsn import DSN
    from tests.support.platform.nodes import Api
    from tests.support.receiver.fixtures.commands import Answer, Commands
    from tests.support.receiver.fixtures.database import ReceiverDatabase


@dataclass
class Shop:
    """An application whose handler fails for some keys, with its credential and one that can only consume."""

    api: Api
    tables: ReceiverDatabase
    platform: DSN
    ran: Commands
    variables: dict[str, str]
    narrow: dict[str, str]

    def receiver(self, *options: str) -> ReceiverProcess:
        return ReceiverProcess("consume", *options, variables=self.variables)

    async def run(self, command: str, variables: dict[str, str] | None = None) -> Answer:
        return await self.ran.one(*shlex.split(command), variables=variables or self.variables)

    async def results(self, *keys: str) -> list[str]:
        """Make a result for each key. Return the ids of the tasks."""
        made = await self.api.submit_many(*((key, self.api.task()) for key in keys))
        task_ids = [one["accepted"]["task"]["task_id"] for one in made]
        assert {one.status_code for one in await asyncio.gather(*map(self.api.cancel, task_ids))} == {200}
        return task_ids

    async def deliveries(self) -> dict[str, dict[str, Any]]:
        return {row["task_id"]: row for row in await deliveries(self.platform, self.variables["ORBIT_SUBSCRIPTION_ID"])}

    async def failed(self) -> int:
        statement = "SELECT COUNT(cause) AS failed FROM deliveries WHERE subscription_id = %s"
        return (await named_rows(self.platform, statement, self.variables["ORBIT_SUBSCRIPTION_ID"]))[0]["failed"]

    async def change(self, assignments: str, where: str = "TRUE") -> None:
        statement = f"UPDATE deliveries SET {assignments} WHERE subscription_id = %s AND {where}"
        await named_rows(self.platform, statement, self.variables["ORBIT_SUBSCRIPTION_ID"])

    async def fail(self, *keys: str) -> dict[str, str]:
        """Let results fail, and then wait for an hour without a receiver. Return their deliveries by task."""
        task_ids = await self.results(*keys)
        async with self.receiver() as process:
            await eventually(self.deliveries, lambda rows: all(rows[one]["cause"] for one in task_ids))
            await eventually(
                lambda: self.tables.sql("SELECT 1 FROM receiver_quarantine"), lambda rows: len(rows) == len(keys)
            )
            process.send(signal.SIGTERM)
            await process.ended()
        await self.change("state = 'LEASED', spent = 2, lease_until = UTC_TIMESTAMP() + INTERVAL 1 HOUR")
        rows = await self.deliveries()
        return {one: rows[one]["delivery_id"] for one in task_ids}

    async def status(self) -> dict[str, Any]:
        answer = await self.run("status --json")
        (found,) = answer.objects
        assert answer.code == bool(found["problems"])
        return found

    async def follow(self, problem: str) -> Answer:
        """Run the command that a problem ends with."""
        answer = await self.run(problem.rpartition(": receiver ")[2])
        assert answer.code == 0, answer
        return answer

    async def orders(self) -> dict[str, int]:
        return {row["task_id"]: row["results"] for row in await self.tables.sql("SELECT * FROM orders")}

    async def until_finished(self) -> None:
        await eventually(
            self.deliveries, lambda rows: {row["state"] for row in rows.values()} <= {"ACKED", "DISCARDED"}
        )


@pytest.fixture
async def shop(
    api: Api,
    receiver: ReceiverDatabase,
    platform_dsn: DSN,
    ran: Commands,
    variables: dict[str, str],
    credentials: dict[str, Any],
    tmp_path: Path,
) -> Shop:
    for table in failing_handler.TABLES:
        await receiver.sql(table)
    await receiver.sql("INSERT INTO broken VALUES ('order-%%', 0), ('other-%%', 1)")
    variables["RECEIVER_HANDLER"] = f"{failing_handler.__name__}:on_result"
    narrowed = await narrow(platform_dsn, credentials, CONSUME)
    theirs = receiver_variables(tmp_path, url=variables["ORBIT_URL"], credentials=narrowed, dsn=receiver.dsns.run)
    return Shop(api, receiver, platform_dsn, ran, variables, variables | theirs)


@pytest.mark.long
@pytest.mark.with_features
async def test_a_failed_result_is_found_by_its_key_and_names_it(shop: Shop) -> None:
    ((task_id, delivery_id),) = (await shop.fail("order-4711")).items()
    await shop.change("state = 'EXPIRED'")
    for command in ("list", "expired", f"show {delivery_id}"):
        (found,) = (await shop.run(f"quarantine {command} --json")).objects
        assert (found["key"], found["handler"]) == ("order-4711", "text.normalize")

    async def is_shown(code: int) -> None:
        for task in ("--key order-4711", task_id):
            answer = await shop.run(f"show task {task}")
            assert answer.code == code
            for said in (delivery_id, "key=order-4711", "handler=text.normalize", "handler_failed: ", "KeyError"):
                assert said in answer.said[0]

    await is_shown(1)
    assert "has nothing" in (await shop.run("show task --key order-471")).said[0]

    # Only Orbit knows of it, as of all results after the first thousand.
    await shop.tables.sql("DELETE FROM receiver_quarantine")
    await is_shown(1)
    assert (await shop.run("quarantine expired --json")).objects[0]["key"] == "order-4711"
    assert "tasks:read" in (await shop.run("show task --key order-4711", shop.narrow)).said[0]

    await shop.tables.sql(
        "INSERT INTO receiver_task_views VALUES ('task-result-view', %s, %s, 1, REPEAT('f', 32), 'NEEDS_REVIEW', NULL,"
        " 1, NOW(), NOW())",
        shop.api.queue_id, task_id,
    )  # fmt: skip
    (older,) = (await shop.run(f"show task {task_id} --json")).objects
    assert (older["state"], older["failed_delivery_id"]) == ("NEEDS_REVIEW", delivery_id)


@pytest.mark.long
async def test_each_cause_is_one_problem_and_its_command_repairs_it(shop: Shop) -> None:
    failed = await shop.fail("order-1", "order-2", "other-1")
    first, second, other = failed
    await shop.change("created_at = created_at - INTERVAL 1 HOUR")  # this is not reported as slowness too
    await shop.change("state = 'EXPIRED', attempt_budget = attempts", f"delivery_id = '{failed[first]}'")
    found = await shop.status()
    assert (found["failing"], list(found["failing_by_cause"].values())) == (3, [2, 1])
    many, one = found["problems"]
    assert "2 results cannot be stored: handler_failed: KeyError" in many
    assert "1 result cannot be stored: handler_failed: ValueError" in one
    assert "2 results cannot be stored" in (await shop.run("doctor")).out

    await shop.tables.sql("DELETE FROM broken")
    assert (await shop.follow(many)).out == "waiting=1 expired=1\n"
    rows = await shop.deliveries()
    assert [rows[task]["state"] for task in (first, second, other)] == ["PENDING", "PENDING", "LEASED"]
    assert (await shop.run("quarantine redeliver", shop.narrow)).code == 0
    assert (await shop.deliveries())[other]["state"] == "PENDING"
    async with shop.receiver():
        await shop.until_finished()
    assert await shop.orders() == dict.fromkeys(failed, 1)
    assert (await shop.status())["problems"] == []


@pytest.mark.long
async def test_the_class_of_an_exception_selects_its_results(shop: Shop) -> None:
    first, second, _ = await shop.fail("order-1", "order-2", "other-1")
    await shop.tables.sql("DELETE FROM broken")

    assert (await shop.run("quarantine discard --cause ValueError"))[:2] == (0, "discarded=1\n")
    assert (await shop.run("quarantine redeliver --cause KeyError"))[:2] == (0, "waiting=2 expired=0\n")
    async with shop.receiver():
        await shop.until_finished()

    assert await shop.orders() == {first: 1, second: 1}
    # These causes have no failed result now, but they are no mistake.
    assert (await shop.run("quarantine redeliver --cause KeyError"))[:2] == (0, "waiting=0 expired=0\n")
    for cause in ("ValueError", "discarded"):
        assert (await shop.run(f"quarantine discard --cause {cause}"))[:2] == (0, "discarded=0\n")


@pytest.mark.medium
async def test_an_unknown_cause_fails_and_is_told_the_known_ones(shop: Shop) -> None:
    await shop.fail("order-1")
    before = await shop.deliveries()

    for command in ("discard --cause ''", "discard --cause Error", "redeliver --cause LookupError"):
        answer = await shop.run(f"quarantine {command}")
        assert answer.code == 1
    assert await shop.deliveries() == before

    suggested = answer.said[-1][answer.said[-1].rindex("--cause") :]
    assert (await shop.run(f"quarantine redeliver {suggested}"))[:2] == (0, "waiting=1 expired=0\n")


@pytest.mark.long
@pytest.mark.with_features
async def test_only_a_terminal_begins_with_the_verdict_and_the_key(shop: Shop) -> None:
    (delivery_id,) = (await shop.fail("order-4711")).values()

    verdict, *_ = await shop.ran.in_terminal("status", variables=shop.variables)
    head, row, *_ = await shop.ran.in_terminal("quarantine", "list", variables=shop.variables)

    assert verdict.split(maxsplit=1) == ["verdict", (await shop.status())["verdict"]]
    assert (head.split()[:3], row.split()[:2]) == (["key", "delivery_id", "cause"], ["order-4711", delivery_id])
    assert (await shop.run("status")).out.startswith("problems=1 ")
    assert (await shop.run("quarantine list")).out.startswith(f"delivery_id={delivery_id} reason=")


@pytest.mark.long
async def test_a_retry_has_its_deliveries_acknowledged(shop: Shop) -> None:
    failed = await shop.fail("order-1", "order-2")
    await shop.change("state = 'EXPIRED', attempt_budget = attempts", f"delivery_id = '{min(failed.values())}'")
    await shop.tables.sql("DELETE FROM broken")
    assert (await shop.run("quarantine retry --all")).code == 0
    assert {row["state"] for row in (await shop.deliveries()).values()} == {"ACKED"}
    assert await shop.orders() == dict.fromkeys(failed, 1)


@pytest.mark.long
async def test_a_receiver_with_the_permission_finishes_a_discard(shop: Shop) -> None:
    (delivery_id,) = (await shop.fail("order-1")).values()
    await shop.run(f"quarantine discard {delivery_id}", shop.narrow)
    async with shop.receiver():
        await shop.until_finished()
    assert ((await shop.status())["problems"], await shop.orders()) == ([], {})


@pytest.mark.long
async def test_no_command_applies_a_discarded_result(shop: Shop) -> None:
    failed = await shop.fail("order-1", "order-2", "order-3", "order-4", "order-5", "order-6", "other-1")
    both, without_row, denied, away, in_orbit, wanted, _ = failed.values()
    await shop.tables.sql("DELETE FROM receiver_quarantine WHERE delivery_id = %s", without_row)
    answer = await shop.run(f"quarantine discard {both} {without_row}")
    assert answer[:2] == (0, "")
    assert [sum(one in line for line in answer.said) for one in (both, without_row)] == [1, 1]
    assert (await shop.api.http.post(f"/v1/deliveries/{in_orbit}/discard")).status_code == 200
    (cause,) = (one for one in (await shop.status())["failing_by_cause"] if "ValueError" in one)
    assert (await shop.run(f"quarantine discard --cause {shlex.quote(cause)}")).out == "discarded=1\n"
    for delivery_id, variables in ((denied, shop.narrow), (away, shop.variables | {"ORBIT_URL": "http://127.0.0.1:1"})):
        answer = await shop.run(f"quarantine discard {delivery_id}", variables)
        assert (answer.code, answer.said[-1].endswith("discard --cause discarded")) == (0, True)
    assert (await shop.run(f"quarantine discard {denied} --delivery", shop.narrow)).code == 1
    assert (await shop.run(f"quarantine discard {'0' * 32}")).code == 1

    for command in ("quarantine list --json", "verify --json"):
        assert [one["delivery_id"] for one in (await shop.run(command)).objects] == [wanted]
    found = await shop.status()
    assert (found["quarantined"], len(found["problems"]), found["failing"]) == (1, 2, 1)
    assert "Orbit still has 2 results" in found["problems"][1]

    await shop.tables.sql("DELETE FROM broken")
    refused = await shop.run(f"quarantine retry {both} {in_orbit} --json")
    assert (refused.code, [one["outcome"] for one in refused.objects]) == (1, ["discarded"] * 2)
    for command in ("quarantine retry --all", "quarantine redeliver", "replay --all"):
        assert (await shop.run(command)).code == 0
    async with shop.receiver() as process:
        # The receiver gets the two that Orbit still sends, and gives them back.
        await eventually(shop.deliveries, lambda rows: [row["cause"] for row in rows.values()].count("discarded") >= 2)
        await eventually(shop.deliveries, lambda rows: "ACKED" in [row["state"] for row in rows.values()])
        (problem,) = (await shop.status())["problems"]
        await shop.follow(problem)
        await shop.until_finished()
        process.send(signal.SIGTERM)
        await process.ended()
    tasks = {delivery_id: task_id for task_id, delivery_id in failed.items()}
    assert await shop.orders() == {tasks[wanted]: 1}
    assert (await shop.status())["problems"] == []
    assert "already stored" in (await shop.run(f"quarantine discard {wanted}")).said[0]

    assert (await shop.run(f"quarantine retry {without_row} --include-discarded")).code == 0
    assert await shop.orders() == {tasks[wanted]: 1, tasks[without_row]: 1}


@pytest.mark.long
async def test_a_receiver_that_is_frozen_for_six_minutes_is_a_problem(shop: Shop) -> None:
    async with shop.receiver() as process:
        await process.logged(message("consuming"))
        process.send(signal.SIGSTOP)
        (task_id,) = await shop.results("good-1")
        assert (await shop.status())["problems"] == []
        await shop.change("created_at = created_at - INTERVAL 6 MINUTE")
        found = await shop.status()
        (problem,) = found["problems"]
        assert (found["behind_s"] > 360, "restart one that hangs" in problem) == (True, True)
        process.send(signal.SIGCONT)
        await shop.until_finished()
    assert await shop.orders() == {task_id: 1}
    assert (await shop.status())["problems"] == []


@pytest.mark.long
@pytest.mark.timeout(900)
async def test_more_failing_results_than_the_quarantine_holds_are_counted_and_discarded_at_once(shop: Shop) -> None:
    surplus = 100
    total = MAX_EVENTS + surplus
    for start in range(0, total, 10):  # httpx's pool gets slow with many requests at once
        if start == MAX_EVENTS:
            # These fail once, and then wait for hours. Only the later ones come again within seconds.
            await shop.change("attempts = 7")
        await shop.results(*(f"order-{number}" for number in range(start, start + 10)))
    async with shop.receiver() as process:
        # Not with `status`: one process after the other would take the CPU from the receiver.
        # Each failure takes a transaction of its own, so on a busy machine, only the progress can have a deadline.
        for least in range(100, total + 1, 100):
            await eventually(shop.failed, lambda count, least=least: count >= least)
        (line, *_) = await process.logged(message("refused event not kept"))
        assert (line["key"][:6], line["handler"]) == ("order-", "text.normalize")
        found = await eventually(shop.status, lambda found: found["failing"] == total)
        assert found["quarantined"] == MAX_EVENTS
        (problem,) = found["problems"]
        assert f"{total:,} results cannot be stored" in problem
        (cause,) = found["failing_by_cause"]
        # This makes several transactions for each result, which takes minutes on a busy machine.
        discard = ("quarantine", "discard", "--cause", cause, "--delivery")
        answer = await shop.ran.one(*discard, variables=shop.variables, within_s=240)
        assert (answer[0], answer[2]) == (0, []), answer.said
        # The receiver goes on trying some, so a delivery can change its state whenever the command lists that state.
        if missed := total - int(answer[1].removeprefix("discarded=")):
            assert 0 < missed < 15
            answer = await shop.ran.one(*discard, variables=shop.variables, within_s=240)
            assert answer[:3] == (0, f"discarded={missed}\n", []), answer.said
        await shop.tables.sql("DELETE FROM broken")
        (good,) = await shop.results("order-good")
        await shop.until_finished()
    assert sum(map(message("refused event not kept"), process.log)) < surplus
    assert await shop.orders() == {good: 1}
    assert (await shop.status())["problems"] == []
