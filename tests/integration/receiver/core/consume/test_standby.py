"""A receiver whose handler keeps failing leaves results to one that works, but never holds them back alone."""
# ruff: noqa: F811 - the imported fixture is an argument

import pytest

from tests.integration.receiver.core.commands.test_failures import shop  # noqa: F401 - a fixture
from tests.support.processes.waiting import eventually
from tests.support.receiver.fixtures.process import ReceiverProcess, message
from tests.support.receiver.handlers import failing_handler

pytestmark = pytest.mark.medium


async def test_a_receiver_that_lacks_a_variable_takes_few_results(shop):
    variables = shop.variables | {"RECEIVER_HANDLER": f"{failing_handler.__name__}:with_variable"}
    async with (
        ReceiverProcess("consume", variables=variables) as broken,
        ReceiverProcess("consume", variables=variables | {"SHOP_NAME": "shop"}) as healthy,
    ):
        for process in (broken, healthy):
            await process.logged(message("consuming"))
        task_ids = []
        while not any(map(message("handler fails for every event"), broken.log)):
            task_ids += await shop.results(*(f"good-{len(task_ids) + number}" for number in range(4)))
        later = await shop.results(*(f"later-{number}" for number in range(200)))
        await eventually(shop.orders, lambda orders: len(orders) == len(task_ids) + len(later))
    assert set((await shop.orders()).values()) == {1}
    assert len({line["task_id"] for line in filter(message("event handler_failed"), broken.log)} & set(later)) <= 20


async def test_a_lone_receiver_gets_past_a_run_of_bad_results(shop):
    await shop.results(*(f"order-{number}" for number in range(100)))
    (good,) = await shop.results("good")
    async with shop.receiver() as process:
        await process.logged(message("handler fails for every event"))
        assert await eventually(shop.orders) == {good: 1}
