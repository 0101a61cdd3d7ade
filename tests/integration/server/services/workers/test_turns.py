"""The groups of a worker's capabilities take turns. `h000` is an import, and `h001` a mail."""

import pytest

from orbit.protocol.errors import ApiError
from orbit.protocol.worker.frames import Capacity
from orbit.server.services.workers import instances
from tests.integration.server.services.workers.test_search import (  # noqa: F401 - `shop` is a fixture
    ONE_KIND,
    SPREAD,
    fill,
    in_order,
    kinds,
    reads,
    shop,
    work_off,
)

# ruff: noqa: F811 - the fixture


async def hire(shop, groups, *, capacity=1):
    hand = await shop.hire(capabilities=kinds(len(groups)), capacity=None, concurrency_keys=True)
    first = Capacity(sequence=1, capacity=capacity, drain=False, groups=tuple(groups))
    await instances.announce(shop.platform, hand.session, first)
    return hand


async def next_kinds(shop, hand, count):
    """Work off some tasks, and return the last digits of their handlers."""
    return "".join([(await shop.task(one))["handler"][-1] for one in await work_off(hand, count)])


@pytest.mark.parametrize("capacity", [1, 8])
@pytest.mark.parametrize("imports", [10, 300])
async def test_mails_take_turns_with_an_old_backlog_and_each_group_keeps_its_order(shop, capacity, imports):
    await fill(shop, imports, "2 * MOD(i, 2)", seconds="-1000")
    await fill(shop, 3, "1", priority="i")
    before = await in_order(shop)
    bulk, mail = before[:imports], before[imports:]

    done = await work_off(await hire(shop, [0, 1, 0], capacity=capacity), 8)

    assert done == [bulk[0], mail[0], bulk[1], mail[1], bulk[2], mail[2], bulk[3], bulk[4]]


@pytest.mark.parametrize("key", [{}, {"concurrency_key": "k"}], ids=["plain", "keyed"])
async def test_a_new_mail_does_not_wait_for_the_imports_that_a_search_has_found(shop, key):
    await fill(shop, 300, "0")
    hand = await hire(shop, [0, 1])
    await work_off(hand, 2)

    mail = await shop.submit(handler="h001", **key)

    assert await work_off(hand, 1) == [mail]


async def test_a_higher_priority_holds_up_another_group_until_its_task_has_reached_it_by_waiting(shop):
    await fill(shop, 50, "0", priority="5", seconds="-1000")
    await fill(shop, 50, "1", seconds="-1")
    await fill(shop, 50, "2", seconds="-150")
    assert await next_kinds(shop, await hire(shop, [0, 1, 2]), 6) == "020202"


async def test_a_worker_without_groups_keeps_its_order_beside_one_with_them(shop):
    await fill(shop, 50, "0", seconds="-2")
    await fill(shop, 50, "1")
    with_groups, without = (
        await hire(shop, [0, 1]),
        await shop.hire(capabilities=kinds(2), concurrency_keys=True, capacity=1),
    )
    assert await next_kinds(shop, without, 3) == "000"
    assert await next_kinds(shop, with_groups, 4) == "0101"


@pytest.mark.parametrize("count", [4, pytest.param(200, marks=pytest.mark.long)])
async def test_groups_of_200_capabilities_add_less_than_100_reads_to_a_task(shop, count):
    async def cost(groups):
        hand = await hire(shop, groups)
        await work_off(hand, 1)
        hand.session.backlog.shortlist.clear()
        before = await reads(shop)
        await work_off(hand, 16)
        return (await reads(shop) - before) / 16

    await fill(shop, 2_000, SPREAD)
    await fill(shop, 2_000, ONE_KIND, suffix="-other")
    one, many = await cost([0] * 200), await cost([number * count // 200 for number in range(200)])
    assert many < one + 100


@pytest.mark.parametrize(("sequence", "groups"), [(1, (0, 1, 2)), (2, (0, 1))])
async def test_groups_that_do_not_fit_the_hello_or_come_late_are_refused(shop, sequence, groups):
    hand = await shop.hire(capabilities=kinds(2), capacity=None)
    wrong = Capacity(sequence=sequence, capacity=1, drain=False, groups=groups)
    with pytest.raises(ApiError, match=r"body\.groups"):
        await instances.announce(shop.platform, hand.session, wrong)
