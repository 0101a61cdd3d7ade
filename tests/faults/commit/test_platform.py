"""The platform's own COMMITs: answers that are lost, connections that break, a link that goes dark."""

from __future__ import annotations

import asyncio
from contextlib import asynccontextmanager
from typing import TYPE_CHECKING, Any

import pytest

from orbit.protocol.limits import Limits
from orbit.server.services.tasks.submit import HALF
from orbit.server.web.errors import NOTHING_CHANGED, UNKNOWN_OUTCOME
from tests.support.database import admin
from tests.support.database.lanes import BUDGET_S, PATIENT, hurried, later
from tests.support.platform.nodes import Api, fresh_credentials, running_node
from tests.support.platform.rows import rows
from tests.support.timeouts import timing_out, timing_out_if_silent
from toxiproxy import CutAfterStatement, CutBeforeCommit, DarkLink, DropCommitOk, End, MySQLProxy

if TYPE_CHECKING:
    from collections.abc import AsyncIterator

    import httpx

    from orbit.mysql.dsn import DSN
    from tests.support.platform.nodes import Node

pytestmark = pytest.mark.oceanbase

WAIT_S = 10.0


@asynccontextmanager
async def proxied(dsn: DSN) -> AsyncIterator[tuple[MySQLProxy, Node, Api]]:
    """A node whose every connection to MySQL goes through a proxy, and a credential on it.

    Its sweeper is stopped, so that the next COMMIT is that of the next request.
    """
    credentials = await fresh_credentials(dsn)
    async with (
        MySQLProxy(*dsn.hosts[0]) as proxy,
        running_node(
            dsn.with_host("127.0.0.1", proxy.port), limits=Limits(transaction_s=BUDGET_S), times=PATIENT
        ) as node,
        Api(node.base_url, credentials) as api,
    ):
        await node.stop_sweeping()
        yield proxy, node, api


def unavailable(answer: httpx.Response, message: str) -> None:
    """Assert the one answer for a database that did not do its part."""
    assert (answer.status_code, answer.json()["code"], answer.json()["message"]) == (503, "UNAVAILABLE", message)


async def written(node: Node, api: Api) -> tuple[Any, ...]:
    """How many tasks, events, receipts of submits and deliveries the credential's queue has."""
    [counts] = await rows(
        node,
        "SELECT (SELECT COUNT(*) FROM tasks WHERE queue_id = :id), (SELECT COUNT(*) FROM events WHERE queue_id = :id),"
        " (SELECT COUNT(*) FROM operations o JOIN queues q USING (namespace_id)"
        "  WHERE q.queue_id = :id AND o.kind = 'tasks.submit'),"
        " (SELECT COUNT(*) FROM deliveries d JOIN subscriptions s USING (subscription_id) WHERE s.queue_id = :id)",
        id=api.queue_id,
    )
    return counts


@pytest.mark.parametrize("end", [End.RST, End.SILENCE])
async def test_a_submit_whose_commit_was_not_confirmed_is_settled_by_its_key(platform_dsn: DSN, end: End) -> None:
    async with proxied(platform_dsn) as (proxy, node, api):
        await api.subscribe(event_types=["task.submitted"])
        armed = proxy.arm(DropCommitOk(end))

        async with timing_out_if_silent(PATIENT.commit_s, armed):
            lost = await api.submit("order-1")
        assert armed.fired
        settled = await api.submit("order-1")

        unavailable(lost, UNKNOWN_OUTCOME)
        assert (settled.status_code, settled.json()["created"]) == (200, False)
        assert await written(node, api) == (1, 1, 1, 1)


async def test_a_submit_whose_commit_never_arrived_is_settled_by_its_key(platform_dsn: DSN) -> None:
    async with proxied(platform_dsn) as (proxy, node, api):
        await api.subscribe(event_types=["task.submitted"])
        armed = proxy.arm(CutBeforeCommit())

        lost = await api.submit("order-1")
        assert armed.fired
        settled = await api.submit("order-1")

        unavailable(lost, UNKNOWN_OUTCOME)
        assert (settled.status_code, settled.json()["created"]) == (201, True)
        assert await written(node, api) == (1, 1, 1, 1)


async def test_tasks_of_one_request_whose_commit_was_not_confirmed_are_settled_by_their_keys(platform_dsn: DSN) -> None:
    async with proxied(platform_dsn) as (proxy, node, api):
        await api.subscribe(event_types=["task.submitted"])
        armed = proxy.arm(DropCommitOk(End.RST))
        tasks = [(f"order-{number}", api.task(priority=number)) for number in range(5)]

        lost = await api.submit_many(*tasks)
        assert armed.fired
        settled = await api.submit_many(*tasks)

        assert [(one["error"]["code"], one["error"]["message"]) for one in lost] == [
            ("UNAVAILABLE", UNKNOWN_OUTCOME)
        ] * 5
        assert [one["accepted"]["created"] for one in settled] == [False] * 5
        assert [one["accepted"]["task"].get("priority", 0) for one in settled] == [*range(5)]
        assert await written(node, api) == (5, 5, 5, 5)


async def test_an_unconfirmed_half_of_a_large_request_does_not_affect_the_other(platform_dsn: DSN) -> None:
    async with proxied(platform_dsn) as (proxy, node, api):
        await api.subscribe(event_types=["task.submitted"])
        armed = proxy.arm(DropCommitOk(End.RST))
        tasks = [(f"order-{number}", api.task()) for number in range(2 * HALF)]

        first = await api.submit_many(*tasks)
        assert armed.fired
        settled = await api.submit_many(*tasks)

        halves = [{one.get("error", {}).get("message") for one in half} for half in (first[:HALF], first[HALF:])]
        assert {None} in halves
        assert {UNKNOWN_OUTCOME} in halves
        assert [one["accepted"]["created"] for one in settled] == [False] * len(tasks)
        assert await written(node, api) == (len(tasks),) * 4


# The transaction of several tasks has six statements.
@pytest.mark.not_on_oceanbase
@pytest.mark.parametrize("statement", range(2, 6))
async def test_tasks_of_one_request_are_submitted_alone_after_the_connection_was_lost(
    platform_dsn: DSN, statement: int
) -> None:
    async with proxied(platform_dsn) as (proxy, node, api):
        await api.subscribe(event_types=["task.submitted"])
        armed = proxy.arm(CutAfterStatement(statement, End.RST))

        verdicts = await api.submit_many(*((f"order-{number}", api.task()) for number in range(5)))

        assert armed.fired
        assert [one["accepted"]["created"] for one in verdicts] == [True] * 5
        assert await written(node, api) == (5, 5, 5, 5)


async def test_a_submit_stays_in_doubt_for_as_long_as_the_old_session_may_commit(platform_dsn: DSN) -> None:
    async with proxied(platform_dsn) as (proxy, node, api):
        armed = proxy.arm(CutBeforeCommit(End.SILENCE))

        async with timing_out(PATIENT.commit_s, after=armed):
            lost = await api.submit("order-1")
        with hurried(node.platform.limits, 0.5):
            in_doubt = await api.submit("order-1")
        await admin.sql(platform_dsn, "KILL %s", (await armed.wait(WAIT_S)).thread_id)
        settled = await api.submit("order-1")

        unavailable(lost, UNKNOWN_OUTCOME)
        unavailable(in_doubt, NOTHING_CHANGED)
        assert (settled.status_code, settled.json()["created"]) == (201, True)
        assert (await written(node, api))[:3] == (1, 1, 1)


async def test_a_subscription_whose_commit_was_not_confirmed_is_settled_by_its_key(platform_dsn: DSN) -> None:
    async with proxied(platform_dsn) as (proxy, _, api):
        armed = proxy.arm(DropCommitOk(End.RST))

        lost = await api.subscribe("mine")
        assert armed.fired
        settled = await api.subscribe("mine")

        unavailable(lost, UNKNOWN_OUTCOME)
        assert settled.status_code == 200
        assert (await api.http.get("/v1/subscriptions")).json() == {
            "subscriptions": [settled.json()],
            "keys": {settled.json()["subscription_id"]: "mine"},
        }


@pytest.mark.parametrize("fault", [DropCommitOk, CutBeforeCommit])
async def test_a_cancellation_whose_commit_was_not_confirmed_is_settled_by_asking_again(
    platform_dsn: DSN, fault: type[DropCommitOk | CutBeforeCommit]
) -> None:
    async with proxied(platform_dsn) as (proxy, node, api):
        task_id = (await api.submit()).json()["task"]["task_id"]
        armed = proxy.arm(fault(End.FIN))

        lost = await api.cancel(task_id)
        assert armed.fired
        settled = await api.cancel(task_id)

        unavailable(lost, UNKNOWN_OUTCOME)
        assert (settled.json()["state"], settled.json()["version"]) == ("CANCELLED", "2")
        assert (await written(node, api))[:2] == (1, 2)


# A submit has five statements; behind the answer to the last one, COMMIT follows, whose fate is unknown.
@pytest.mark.parametrize("statement", range(1, 5))
async def test_a_connection_that_breaks_before_commit_is_nobodys_concern(platform_dsn: DSN, statement: int) -> None:
    async with proxied(platform_dsn) as (proxy, node, api):
        await api.subscribe(event_types=["task.submitted"])
        armed = proxy.arm(CutAfterStatement(statement, End.RST))

        answer = await api.submit("order-1")

        assert armed.fired
        assert answer.status_code == 201
        assert await written(node, api) == (1, 1, 1, 1)


async def test_a_connection_that_breaks_under_a_cancellation_or_a_pause_is_nobodys_concern(platform_dsn: DSN) -> None:
    async with proxied(platform_dsn) as (proxy, node, api):
        subscription = (await api.subscribe()).json()
        task_id = (await api.submit()).json()["task"]["task_id"]
        for statement, path in (
            (4, f"/v1/tasks/{task_id}/cancel"),
            (1, f"/v1/subscriptions/{subscription['subscription_id']}/pause"),
        ):
            armed = proxy.arm(CutAfterStatement(statement, End.RST))
            answer = await api.http.post(path)
            assert armed.fired
            assert answer.status_code == 200
        assert await written(node, api) == (1, 2, 1, 1)


@pytest.mark.not_on_oceanbase
async def test_a_dark_link_is_answered_in_time_and_nothing_stays(
    platform_dsn: DSN, monkeypatch: pytest.MonkeyPatch
) -> None:
    async with proxied(platform_dsn) as (proxy, node, api):
        armed = proxy.arm(DarkLink(after_statement=3))

        # The budget must end before the client's own limit, which the clock reaches too.
        with hurried(node.platform.limits, WAIT_S):
            submitting = asyncio.create_task(api.submit("order-1"))
            await armed.wait(WAIT_S)
            later(monkeypatch, WAIT_S)
            refused = await submitting
        with monkeypatch.context() as patch:
            # A stopped sweeper alone would make the node not ready.
            patch.setattr(node.app.state, "sweeping", asyncio.get_running_loop().create_future())
            patch.setattr("orbit.server.records.migrate.READ_BUDGET_S", 0.1)
            not_ready = await api.http.get("/readyz")
        proxy.heal()
        # The first key stays locked until MySQL ends the session that it cannot reach; others are not held up.
        other = await api.submit("order-2")

        unavailable(refused, NOTHING_CHANGED)
        assert (not_ready.status_code, not_ready.json()["reason"]) == (503, "the database does not answer")
        assert other.status_code == 201
        assert (await written(node, api))[:3] == (1, 1, 1)
