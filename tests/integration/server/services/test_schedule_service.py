"""Schedules through HTTP, with a node that fires them. Time passes by moving a schedule back."""

from __future__ import annotations

import asyncio
from datetime import UTC, datetime, timedelta
from typing import TYPE_CHECKING, Any

import pytest

from orbit.mysql.errors import DatabaseError, Kind, NotCommitted, Stage
from orbit.mysql.statement import Statement
from orbit.protocol.json.values import format_time
from orbit.protocol.limits import Limits
from orbit.server.records import depths, news, queues
from orbit.server.records import schedules as sql
from orbit.server.run.monitor import Monitor
from orbit.server.services import audit
from orbit.server.services.schedules.fire import fire_due
from tests.support.platform.nodes import Api, Node, fresh_credentials, running_node
from tests.support.platform.rows import DEADLINE_S, rows
from tests.support.processes.scraped import Scraped
from tests.support.processes.waiting import eventually

if TYPE_CHECKING:
    from collections.abc import AsyncIterator

    import httpx

    from orbit.mysql.dsn import DSN
    from orbit.mysql.transaction import Transaction

pytestmark = pytest.mark.oceanbase

HOUR = timedelta(hours=1)


@pytest.fixture(autouse=True)
async def _removed(node: Node, api: Api) -> AsyncIterator[None]:
    yield
    await rows(node, "DELETE FROM schedules WHERE queue_id = :id", id=api.queue_id)


async def declare(api: Api, name: str = "report", **given: Any) -> httpx.Response:
    timing = {} if "cron" in given else {"every_ms": 3_600_000}
    body = timing | given | {"task": api.task(**given.get("task", {}))}
    return await api.http.put(f"/v1/schedules/{name}", json=body)


async def show(api: Api, name: str = "report") -> Any:
    return (await api.http.get(f"/v1/schedules/{name}")).json()


async def move_back(node: Node, api: Api, hours: int) -> None:
    back = "next_at = next_at - INTERVAL :hours HOUR, due_at = due_at - INTERVAL :hours HOUR"
    await rows(node, f"UPDATE schedules SET {back} WHERE queue_id = :id", id=api.queue_id, hours=hours)


async def let_pass(node: Node, api: Api, hours: int) -> None:
    await move_back(node, api, hours)
    due = "SELECT 1 FROM schedules WHERE queue_id = :id AND due_at <= UTC_TIMESTAMP(6)"
    async with asyncio.timeout(DEADLINE_S):
        while await rows(node, due, id=api.queue_id):
            await asyncio.gather(fire_due(node.platform), fire_due(node.platform))


async def fill_page(node: Node, api: Api) -> None:
    copied = ", ".join({"schedule_id": "LPAD(n, 32, 0)", "name": "n"}.get(one, one) for one in sql.COLUMNS)
    numbers = "WITH RECURSIVE numbers (n) AS (SELECT 1 UNION ALL SELECT n + 1 FROM numbers WHERE n < 999)"
    copy = f"INSERT INTO schedules {numbers} SELECT {copied} FROM schedules, numbers WHERE queue_id = :id"
    await rows(node, copy, id=api.queue_id)


async def scraped(node: Node) -> Scraped:
    return Scraped((await Monitor(node.platform, node.app.state.sweeper).metrics()).body.decode())


async def keys(node: Node, api: Api) -> list[str]:
    found = await rows(node, "SELECT operation_key FROM tasks WHERE queue_id = :id ORDER BY 1", id=api.queue_id)
    return [key for (key,) in found]


async def test_a_node_makes_the_task_of_the_template_by_itself(api: Api) -> None:
    template = {"priority": 7, "labels": {"a": "ü'%"}, "payload": [2**70, "\\ %s"], "concurrency_key": "k"}
    await declare(api, every_ms=1_000, task=template)
    schedule = await eventually(lambda: show(api), lambda one: "last_task_id" in one)
    task = (await api.cancel(schedule["last_task_id"])).json()
    assert task.items() >= (template | {"key": f"report@{schedule['last_run_at']}", "state": "CANCELLED"}).items()
    assert datetime.fromisoformat(task["created_at"]) >= datetime.fromisoformat(schedule["last_run_at"])


async def test_only_changes_change_a_schedule_and_are_audited(node: Node, api: Api) -> None:
    assert (await declare(api, "report?only=update")).status_code == 404
    answers = await asyncio.gather(*(declare(api, "report?only=create") for _ in range(4)))
    assert sorted(one.status_code for one in answers) == [200, 200, 200, 201]
    assert len({one.text for one in answers}) == 1
    assert (await declare(api, "report?only=create", overlap="ALLOW")).status_code == 409
    assert (await declare(api, task={"payload": 2})).json()["next_times"] == answers[0].json()["next_times"]

    for _ in range(2):
        await api.http.post("/v1/schedules/report/pause")
        assert (await declare(api, cron="@yearly", zone="Asia/Tokyo")).json()["paused"]
    await let_pass(node, api, 20_000)
    await api.http.post("/v1/schedules/report/resume")
    await let_pass(node, api, 0)
    assert [one[4:] for one in (await show(api))["next_times"]] == ["-12-31T15:00:00Z"] * 5
    assert await keys(node, api) == []

    assert [(await api.http.delete("/v1/schedules/report")).json()["deleted"] for _ in range(2)] == [True, False]
    noted = await rows(node, "SELECT action FROM audit WHERE queue_id = :id ORDER BY audit_no", id=api.queue_id)
    assert noted[2:] == [(f"schedule.{one}",) for one in ("create", "update", "pause", "update", "resume", "delete")]


async def test_a_wrong_definition_is_refused_with_its_field(api: Api) -> None:
    wrong: list[tuple[str, dict[str, Any]]] = [
        *(("cron", {"cron": one}) for one in (" ", "61 * * * *", "* * * * * *", "0 0 30 2 *", "0 0 */31 2 1#2")),
        ("cron", {"cron": "*/30 2 * 3 0L", "zone": "Europe/Berlin"}),
        ("cron", {"cron": "@daily", "every_ms": 1_000}),
        *(("zone", {"cron": "@daily", "zone": one}) for one in ("Europe", "Berlin", "../UTC", "localtime")),
        ("zone", {"zone": "UTC"}),
        ("every_ms", {"every_ms": 999}),
        ("task.task_timeout_ms", {"task": {"task_timeout_ms": 1}}),
        ("task.retry.max_delay_ms", {"task": {"retry": {"max_delay_ms": 1}}}),
        ("task.not_before", {"task": {"not_before": "2030-01-01T00:00:00Z"}}),
    ]
    before = (await declare(api)).json()
    for field, given in wrong:
        for name in ("report", "new"):
            answer = await declare(api, name, **given)
            assert (answer.status_code, answer.json()["message"].split(":")[0]) == (400, field), given
    assert await show(api) == before
    assert (await show(api, "new"))["code"] == "NOT_FOUND"


async def test_catching_up_takes_several_transactions_and_ignores_another_handler(node: Node, api: Api) -> None:
    made = await declare(api, catch_up="ALL", catch_up_limit=300, overlap="ALLOW")
    first = datetime.fromisoformat(made.json()["next_at"])
    expected = [f"report@{format_time(first - back * HOUR)}" for back in range(300, 0, -1)]
    await api.submit(expected[-1], handler="another")
    await let_pass(node, api, 9_000)
    assert await keys(node, api) == [*expected, expected[-1]]
    assert (await show(api))["skipped"] == {"missed": 8_700, "overlap": 0}


async def test_an_occurrence_has_one_task_whether_its_backfill_comes_first_or_last(node: Node, api: Api) -> None:
    made = await declare(api, catch_up="ALL", overlap="ALLOW")
    first = datetime.fromisoformat(made.json()["next_at"])
    expected = [f"report@{format_time(first - back * HOUR)}" for back in (4, 3, 2, 1)]
    backfill = await api.submit(expected[0])
    assert backfill.status_code == 201, backfill.text
    await let_pass(node, api, 4)
    again = (await api.submit(expected[3])).json()
    await api.submit_many((expected[1], api.task()), (expected[2], api.task()))
    assert await keys(node, api) == expected
    assert (again["created"], again["task"]["task_id"]) == (False, (await show(api))["last_task_id"])
    assert (await api.submit(expected[3], payload="other")).json()["code"] == "IDEMPOTENCY_CONFLICT"


@pytest.mark.long
async def test_backfills_that_race_with_their_schedule_double_nothing(node: Node, api: Api) -> None:
    made = await declare(api, catch_up="ALL", catch_up_limit=100, overlap="ALLOW")
    first = datetime.fromisoformat(made.json()["next_at"])
    expected = [f"report@{format_time(first - back * HOUR)}" for back in range(60, 0, -1)]
    await asyncio.gather(*map(api.submit, expected[:30]), let_pass(node, api, 60), *map(api.submit, expected[30:]))
    assert await keys(node, api) == expected


async def test_an_open_task_skips_occurrences_but_one_that_ended_or_is_gone_does_not(node: Node, api: Api) -> None:
    await declare(api)
    ran = [await api.http.post("/v1/schedules/report/run", headers={"Idempotency-Key": "now"}) for _ in range(2)]
    assert [one.status_code for one in ran] == [201, 200]
    await let_pass(node, api, 1)
    assert await keys(node, api) == ["now"]
    await api.cancel(ran[1].json()["task"]["task_id"])
    await let_pass(node, api, 1)
    await rows(node, "UPDATE schedules SET last_task_id = REPEAT('0', 32) WHERE queue_id = :id", id=api.queue_id)
    # Moving the schedule back brings the same time again.
    await rows(node, "UPDATE tasks SET operation_key = task_id WHERE queue_id = :id", id=api.queue_id)
    await let_pass(node, api, 1)
    assert len(await keys(node, api)) == 3
    assert (await show(api))["skipped"] == {"missed": 0, "overlap": 1}


@pytest.mark.parametrize(
    ("damage", "reason"),
    [("cron = '@daily', zone = 'Atlantis'", "zone"), (f"skipped_missed = {2**63 - 1}", "1264")],
    ids=["in the node", "in the database"],
)
async def test_a_schedule_that_fails_rests_and_stops_no_other(node: Node, api: Api, damage: str, reason: str) -> None:
    for name in "abcde":
        await declare(api, name)
    change = "UPDATE schedules SET {} WHERE queue_id = :id AND name = 'c'"
    await rows(node, change.format(damage), id=api.queue_id)
    await let_pass(node, api, 2)
    assert [key[0] for key in await keys(node, api)] == list("abde")
    assert reason in (await show(api, "c"))["last_error"]
    # The node counts an occurrence when it has the answer to its COMMIT, and others can see the task before that.
    metrics = await eventually(
        lambda: scraped(node), lambda one: one["orbit_schedule_occurrences_total", "missed"] >= 4
    )
    assert metrics["orbit_schedules_failing"] == 1

    await rows(node, change.format("cron = NULL, skipped_missed = 0, due_at = next_at"), id=api.queue_id)
    await let_pass(node, api, 0)
    assert [key[0] for key in await keys(node, api)] == list("abcde")
    assert "last_error" not in await show(api, "c")


async def test_applications_share_a_queues_limit_but_no_schedules(
    platform_dsn: DSN, credentials: dict[str, Any]
) -> None:
    neighbour = await fresh_credentials(platform_dsn, namespace=credentials["namespace"])
    async with (
        running_node(platform_dsn, limits=Limits(schedules_per_queue=3)) as node,
        Api(node.base_url, credentials) as api,
        Api(node.base_url, neighbour) as other,
    ):
        await declare(other, "theirs")
        answers = await asyncio.gather(*(declare(api, name) for name in "abcd"))
        assert [one.json()["code"] for one in answers if one.is_error] == ["RESOURCE_EXHAUSTED"] * 2
        assert (await show(api, "theirs"))["code"] == "NOT_FOUND"
        first = (await api.http.get("/v1/schedules?limit=1")).json()
        rest = (await api.http.get("/v1/schedules", params={"after": first["next"]})).json()
        listed = [one["name"] for one in first["schedules"] + rest["schedules"]]
        assert listed == [one.json()["name"] for one in answers if one.is_success]


async def test_no_frequent_query_reads_the_schedules_that_rest(node: Node, api: Api) -> None:
    await declare(api)
    await fill_page(node, api)
    values: dict[str, Any] = {"queue_id": api.queue_id, "after": "5", "page": 10}

    async def reads(tx: Transaction) -> int:
        return sum(int(count) for _, count in await tx.fetch(Statement("SHOW SESSION STATUS LIKE 'Handler_read%%'")))

    async def check(tx: Transaction) -> None:
        for one in (news.NEWS, depths.SCHEDULES, sql.UPCOMING, sql.OF_QUEUE, sql.LOCK, sql.LOCK_FREE):
            before = await reads(tx)
            await tx.fetch(one, {name: values.get(name, "1") for name in one.names})
            assert await reads(tx) - before < 100, one.text

    await node.platform.pool.run(check, budget_s=DEADLINE_S)


async def test_the_end_of_a_downtime_is_kept_until_a_pause(node: Node, api: Api) -> None:
    await declare(api, catch_up="ALL")
    await let_pass(node, api, 3)
    behind = "SELECT catch_up_until > next_at FROM schedules WHERE queue_id = :id"
    assert await rows(node, behind, id=api.queue_id) == [(1,)]
    assert len(await keys(node, api)) == 1
    await api.http.post("/v1/schedules/report/pause")
    assert await rows(node, behind, id=api.queue_id) == [(None,)]


async def test_an_extra_run_does_not_hide_the_open_task(node: Node, api: Api) -> None:
    await declare(api)
    await let_pass(node, api, 1)
    extra = await api.http.post("/v1/schedules/report/run", headers={"Idempotency-Key": "now"})
    await api.cancel(extra.json()["task"]["task_id"])
    await let_pass(node, api, 1)
    assert len(await keys(node, api)) == 2
    assert (await show(api))["skipped"]["overlap"] == 1


@pytest.mark.parametrize("errno", [1040, 1203, 1021, 1114])
async def test_an_outage_postpones_no_schedule(node: Node, api: Api, errno: int) -> None:
    async def refuse(*_: object, **__: object) -> None:
        raise NotCommitted(errno, Kind.BACK_OFF, Stage.OPENING if errno in {1040, 1203} else Stage.WORKING)

    for name in "abc":
        await declare(api, name)
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr("orbit.server.records.ledger.Ledger.open_with", refuse)
        await move_back(node, api, 1)
        with pytest.raises(DatabaseError, match=str(errno)):
            # A call skips the schedules while the node itself is trying them.
            await eventually(lambda: fire_due(node.platform), lambda _: False)

    await let_pass(node, api, 0)
    assert [key[0] for key in await keys(node, api)] == list("abc")


@pytest.mark.not_on_oceanbase
async def test_a_locked_queue_stops_no_other(node: Node, api: Api, platform_dsn: DSN) -> None:
    await declare(api)
    await fill_page(node, api)
    locked, done = asyncio.Event(), asyncio.Event()

    async def hold(tx: Transaction) -> None:
        await tx.fetch(queues.LOCK, {"queue_id": api.queue_id})
        locked.set()
        await done.wait()

    async with Api(node.base_url, await fresh_credentials(platform_dsn)) as other, asyncio.TaskGroup() as group:
        await declare(other)
        group.create_task(node.platform.pool.run(hold, budget_s=DEADLINE_S))
        await locked.wait()
        await move_back(node, api, 2)
        await let_pass(node, other, 1)
        assert (len(await keys(node, other)), await keys(node, api)) == (1, [])
        await other.http.delete("/v1/schedules/report")
        await rows(node, "DELETE FROM schedules WHERE queue_id = :id AND name <> 'report'", id=api.queue_id)
        done.set()
    await let_pass(node, api, 0)
    assert len(await keys(node, api)) == 1


async def test_a_retry_has_time_to_start_although_the_delay_left_none(node: Node, api: Api) -> None:
    latest = datetime.now(UTC) + HOUR
    old = (await api.submit("late", delay_ms=7_200_000, latest_start_at=format_time(latest))).json()["task"]
    await api.cancel(old["task_id"])
    answer = await api.http.post(f"/v1/tasks/{old['task_id']}/retry", headers={"Idempotency-Key": "again"})
    assert answer.status_code == 201
    window = "SELECT TIMESTAMPDIFF(SECOND, created_at, latest_start_at) FROM tasks WHERE queue_id = :id"
    first, second = await rows(node, window, id=api.queue_id)
    assert first == second > (0,)


async def test_an_extra_run_cannot_pass_for_an_occurrence(node: Node, api: Api) -> None:
    key = f"report@{(await declare(api)).json()['next_at']}"
    answer = await api.http.post("/v1/schedules/report/run", headers={"Idempotency-Key": key})
    assert (answer.status_code, answer.json()["message"].split(":")[0]) == (400, "Idempotency-Key")
    await api.http.post("/v1/schedules/report/run", headers={"Idempotency-Key": "report@noon"})
    assert await keys(node, api) == ["report@noon"]


async def test_a_creation_holds_up_neither_submissions_nor_occurrences(
    node: Node, api: Api, monkeypatch: pytest.MonkeyPatch
) -> None:
    inserted, done, note = asyncio.Event(), asyncio.Event(), audit.note

    async def note_later(*given: Any) -> None:
        inserted.set()
        await done.wait()
        await note(*given)

    await declare(api)
    monkeypatch.setattr(audit, "note", note_later)
    async with asyncio.timeout(DEADLINE_S), asyncio.TaskGroup() as group:
        creation = group.create_task(declare(api, "new"))
        await inserted.wait()
        assert (await api.submit("beside")).status_code == 201
        due = (
            "UPDATE schedules SET next_at = UTC_TIMESTAMP(), due_at = next_at WHERE queue_id = :id AND name = 'report'"
        )
        await rows(node, due, id=api.queue_id)
        while len(await keys(node, api)) < 2:
            await fire_due(node.platform)
        assert not creation.done()
        done.set()
    assert creation.result().status_code == 201


@pytest.mark.parametrize("catch_up", ["LATEST", "ALL"])
async def test_intervals_recover_from_a_long_downtime_together(node: Node, api: Api, catch_up: str) -> None:
    for name in "abcde":
        await declare(api, name, catch_up=catch_up, catch_up_limit=1_000)
    await let_pass(node, api, 9_000)
    # The tasks of one transaction have the same time. The node and the two calls of `let_pass` can share the rows.
    made = "SELECT COUNT(*), COUNT(DISTINCT created_at) <= 3 FROM tasks WHERE queue_id = :id"
    assert await rows(node, made, id=api.queue_id) == [(5, 1)]


@pytest.mark.parametrize("change", ["pause", "retime"])
@pytest.mark.parametrize(("timing", "counted"), [({}, 3_000), ({"cron": "@hourly"}, 2_000)], ids=["interval", "cron"])
async def test_what_a_change_abandons_reaches_the_metric(
    node: Node, api: Api, change: str, timing: dict[str, Any], counted: int
) -> None:
    async def missed() -> float:
        return (await scraped(node))["orbit_schedule_occurrences_total", "missed"]

    await declare(api, **timing)
    # As after a failure: far behind, but its next turn has not come.
    behind = "next_at = next_at - INTERVAL 3000 HOUR, due_at = due_at + INTERVAL 1 HOUR"
    await rows(node, f"UPDATE schedules SET {behind} WHERE queue_id = :id", id=api.queue_id)
    before = await missed()
    for _ in range(2):
        await (api.http.post("/v1/schedules/report/pause") if change == "pause" else declare(api, cron="@yearly"))
    assert (await show(api))["skipped"]["missed"] == await missed() - before == counted
