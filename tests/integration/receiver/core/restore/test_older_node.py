"""Checks and replays beside a node that lacks a route, or that refuses a request."""

import pytest

from orbit.sdk import DeliveryState, HTTPError
from receiver.core.repair.verify.orbit_comparison import compare_inbox
from receiver.core.repair.verify.reading import TableReader
from receiver.core.repair.verify.rules import Problem, Scope
from receiver.core.restore.deliveries import filter_by_state
from receiver.core.restore.loss import LossCheck, NodeTooOld
from receiver.core.retention.requirements import find_unmet_requirements


async def unknown_route(*_, **__):
    raise HTTPError(status=404, code="NOT_FOUND")


@pytest.fixture
def check(history):
    return LossCheck(history.client, history.lanes, history.scope, history.subscription_id)


async def test_the_loss_check_names_an_older_node(history, check, monkeypatch):
    monkeypatch.setattr(history.client, "list_acknowledged", unknown_route)
    with pytest.raises(NodeTooOld):
        await check.find_missing()


async def test_verify_says_that_it_has_not_compared(history, check, monkeypatch):
    monkeypatch.setattr(history.client, "list_replay", unknown_route)
    async with TableReader(history.receiver.dsns.run) as reader:
        pages = compare_inbox(history.client, history.subscription_id, reader, Scope(**history.scope), check)
        assert [fault.problem async for faults in pages for fault in faults] == [Problem.NOT_COMPARED]


async def test_retention_names_an_older_node(history, monkeypatch):
    monkeypatch.setattr(history.client, "get_permissions", unknown_route)
    unmet = await find_unmet_requirements(history.client, history.receiver.lane(history.receiver.dsns.admin))
    assert ["too old" in requirement.what for requirement in unmet] == [True]


@pytest.mark.parametrize("code", ["INVALID_ARGUMENT", "PERMISSION_DENIED"])
async def test_only_a_node_without_the_filter_is_asked_for_all_deliveries(history, monkeypatch, code):
    list_deliveries = history.client.list_deliveries

    async def without_filter(subscription_id, ids=None, **options):
        if ids:
            raise HTTPError(status=400, code=code)
        return await list_deliveries(subscription_id, **options)

    wanted = {(await history.delivery_of(await history.result()))["delivery_id"]}
    await history.result()
    monkeypatch.setattr(history.client, "list_deliveries", without_filter)
    found = filter_by_state(history.client, history.subscription_id, DeliveryState.ACKED, wanted)
    if code == "INVALID_ARGUMENT":
        assert await found == wanted
    else:
        with pytest.raises(HTTPError):
            await found
