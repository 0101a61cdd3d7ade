"""From a review to a receiver's view: a person's word reaches whoever follows the task's results."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

import pytest

from tests.support.platform.reviews import Floor, resolve, retry
from tests.support.receiver.fixtures.database import ReceiverDatabase
from tests.support.receiver.fixtures.process import (
    ReceiverProcess,
    receiver_variables,
    subscribe,
    until_deliveries,
)
from tests.support.wire.worker_client import report

if TYPE_CHECKING:
    from pathlib import Path

    from orbit.mysql.dsn import DSN
    from tests.support.platform.nodes import Api, Node

pytestmark = pytest.mark.lowest

RESULTS = ["task.succeeded", "task.failed", "task.cancelled", "task.needs_review"]


def acked(count: int) -> Any:
    return lambda rows: [row["state"] for row in rows] == ["ACKED"] * count


RESOLUTIONS: list[tuple[str, dict[str, Any], str | None]] = [
    ("SUCCEEDED", {"result": {"n": 1}}, '{"n":1}'),
    ("FAILED", {"error_code": "NEVER_HAPPENED"}, None),
    ("CANCELLED", {}, None),
]


async def views(receiver: ReceiverDatabase) -> dict[str, tuple[Any, ...]]:
    """State, version, result and the number of applied events of each task."""
    shown = ("state", "task_version", "result", "applied_events")
    return {view["task_id"]: tuple(view[name] for name in shown) for view in await receiver.views()}


async def test_a_resolution_moves_the_view_from_needs_review_to_what_the_person_said(
    tmp_path: Path, node: Node, api: Api, credentials: dict[str, Any], receiver: ReceiverDatabase, platform_dsn: DSN
) -> None:
    subscription_id = await subscribe(api, event_types=RESULTS)
    variables = receiver_variables(
        tmp_path,
        url=node.base_url,
        credentials=credentials,
        dsn=receiver.dsns.run,
        subscription_id=subscription_id,
    )
    async with (
        Floor.open(node.base_url, api) as floor,
        ReceiverProcess("consume", variables=variables),
    ):
        tasks = [(await floor.under_review()).task.task_id for _ in RESOLUTIONS]
        await until_deliveries(platform_dsn, subscription_id, acked(len(tasks)))
        assert await views(receiver) == dict.fromkeys(tasks, ("NEEDS_REVIEW", 4, None, 1))

        for task_id, (word, given, _) in zip(tasks, RESOLUTIONS, strict=True):
            # An intent is no event: the view does not move.
            await api.cancel(task_id)
            await resolve(api, task_id, word, **given)
        await until_deliveries(platform_dsn, subscription_id, acked(2 * len(tasks)))

    after = await views(receiver)
    assert [after[task_id] for task_id in tasks] == [(word, 5, result, 2) for word, _, result in RESOLUTIONS]
    assert len(await receiver.inbox()) == 2 * len(tasks)


@pytest.mark.long
async def test_a_task_that_is_done_again_has_a_view_of_its_own_and_the_old_one_stays(
    tmp_path: Path, node: Node, api: Api, credentials: dict[str, Any], receiver: ReceiverDatabase, platform_dsn: DSN
) -> None:
    subscription_id = await subscribe(api, event_types=RESULTS)
    variables = receiver_variables(
        tmp_path,
        url=node.base_url,
        credentials=credentials,
        dsn=receiver.dsns.run,
        subscription_id=subscription_id,
    )
    async with (
        Floor.open(node.base_url, api) as floor,
        ReceiverProcess("consume", variables=variables),
    ):
        old_id = (await floor.under_review()).task.task_id
        new_id = (await retry(api, old_id)).json()["task"]["task_id"]
        one = await floor.assigned(new_id)
        await floor.worker.start(one.attempt)
        await floor.worker.finish(report(one.attempt, result='{"text":"a"}'))
        await until_deliveries(platform_dsn, subscription_id, acked(2))

    assert await views(receiver) == {old_id: ("NEEDS_REVIEW", 4, None, 1), new_id: ("SUCCEEDED", 4, '{"text":"a"}', 1)}
