"""A requested retry can wait for another release for days, while every receiver polls the requests."""
# ruff: noqa: F811 - the fixture is imported

from receiver.core.quarantine.rows import Quarantine
from tests.integration.receiver.core.consume.test_early_retry import REQUESTS_S, one_round, shop  # noqa: F401


async def test_its_event_is_only_read_once(shop, monkeypatch):
    async def counted(quarantine, delivery_id):
        reads.append(delivery_id)
        return await read(quarantine, delivery_id)

    delivery_id = await shop.refused_as_unknown_type()
    await shop.quarantine.request_retry([delivery_id])
    reads, read = [], Quarantine.read
    monkeypatch.setattr(Quarantine, "read", counted)
    async with shop.release("another"):
        for _ in range(3):
            await one_round(REQUESTS_S)
    assert reads == [delivery_id]
