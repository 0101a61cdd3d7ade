"""Of a task and all its retries, operators can bring at most one to a success."""

from __future__ import annotations

import asyncio
import dataclasses

import pytest

from orbit.protocol.worker.attempt import Outcome
from tests.support.platform.reviews import Floor, resolve, retry
from tests.support.wire.worker_client import TEXT, report

CELERY = {"payload_version": "celery", "labels": {"id": "celery-1"}}


@pytest.fixture
async def floor(node, api):
    capabilities = (TEXT, dataclasses.replace(TEXT, payload_version="celery"))
    async with Floor.open(node.base_url, api, capabilities=capabilities) as opened:
        yield opened


async def in_review(floor, **given):
    return (await floor.under_review(**given)).task.task_id


async def retried(floor, task_id, key=None):
    answer = await retry(floor.api, task_id, key)
    assert answer.status_code == 201, answer.text
    return answer.json()["task"]["task_id"]


async def end(floor, task_id, outcome, **given):
    assignment = await floor.assigned(task_id)
    await floor.worker.start(assignment.attempt)
    if outcome is Outcome.CANCELLED:
        await floor.api.cancel(task_id)
    await floor.worker.finish(report(assignment.attempt, outcome, **given))


def assert_names(answer, rival_id):
    assert answer.status_code == 409, answer.text
    assert "STATE_CONFLICT" in answer.text
    assert rival_id in answer.text


@pytest.mark.parametrize("outcome", [None, Outcome.SUCCEEDED, Outcome.UNKNOWN])
async def test_an_open_or_successful_retry_refuses_a_second_success(floor, api, outcome):
    first = await in_review(floor)
    second = await retried(floor, first, "the-key")
    if outcome:
        await end(floor, second, outcome)

    assert_names(await retry(api, first), second)
    assert_names(await resolve(api, first, "SUCCEEDED"), second)

    repeated = (await retry(api, first, "the-key")).json()
    assert (repeated["created"], repeated["task"]["task_id"]) == (False, second)
    assert (await resolve(api, first, "CANCELLED")).status_code == 200


async def test_failed_retries_leave_the_way_open_for_one_more(floor, api):
    first = await in_review(floor)
    await end(floor, second := await retried(floor, first), Outcome.FAILED)
    await end(floor, third := await retried(floor, second), Outcome.UNKNOWN)
    await end(floor, fourth := await retried(floor, third), Outcome.FAILED)
    sibling = await retried(floor, first)

    for task_id in (first, second, third, fourth):
        assert_names(await retry(api, task_id), sibling)
    assert_names(await resolve(api, third, "SUCCEEDED"), sibling)


async def test_a_resolved_success_refuses_the_retry_of_a_failed_retry(floor, api):
    first = await in_review(floor)
    await end(floor, second := await retried(floor, first), Outcome.FAILED)

    assert (await resolve(api, first, "SUCCEEDED")).status_code == 200

    assert_names(await retry(api, second), first)


async def test_of_simultaneous_operators_only_one_gets_through(floor, api):
    families = []
    for _ in range(8):
        first = await in_review(floor)
        await end(floor, second := await retried(floor, first), Outcome.FAILED)
        await end(floor, third := await retried(floor, first), Outcome.FAILED)
        families.append((first, second, third))

    for number, (first, second, third) in enumerate(families):
        calls = [retry(api, second), retry(api, third), resolve(api, first, "SUCCEEDED"), retry(api, first)]
        answers = await asyncio.gather(*calls[number % 4 :], *calls[: number % 4])

        assert sorted(answer.status_code for answer in answers)[1:] == [409] * 3
        assert sum(answer.is_success for answer in answers) == 1


async def test_celerys_own_retry_belongs_to_the_family(floor, api):
    first = await in_review(floor, **CELERY)
    await end(floor, second := await retried(floor, first), Outcome.CANCELLED, error_code="CELERY_RETRY")
    assert_names(await retry(api, first), second)
    next_run = await floor.submitted(**CELERY)

    assert_names(await retry(api, first), next_run)
    assert_names(await retry(api, second), next_run)

    await end(floor, next_run, Outcome.FAILED)
    last = await retried(floor, first)
    assert_names(await retry(api, next_run), last)
