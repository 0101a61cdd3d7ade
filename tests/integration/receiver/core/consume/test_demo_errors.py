"""Which error the demo reports if there are two."""

import asyncio

import pytest

from orbit.sdk import EventConsumer, OrbitError
from receiver.core.consume.demo import Demo, DemoFailed, demo
from receiver.core.inbox.outcome import Applied
from receiver.core.settings import load_settings


async def test_a_failed_check_is_not_hidden_by_a_later_error_of_the_consumer(variables, monkeypatch):
    class Forgetful(Demo):
        async def _store_once(self, _delivery):
            return Applied(applied=True, duplicate=False)

    async def failing_at_the_end(consumer):
        await run(consumer)
        raise OrbitError

    run = EventConsumer.run
    monkeypatch.setattr(EventConsumer, "run", failing_at_the_end)
    monkeypatch.setattr("receiver.core.consume.demo.Demo", Forgetful)
    with pytest.raises(DemoFailed, match="applied, then applied"):
        await demo(load_settings(variables), asyncio.Event())
