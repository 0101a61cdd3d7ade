"""The handler's exception beside its row of the quarantine."""

import dataclasses
from datetime import datetime

import pytest
from structlog.testing import capture_logs

from receiver.core.inbox.outcome import HandlerFailed
from receiver.core.quarantine import rows
from receiver.core.quarantine.refusal import RefusedEvent
from receiver.core.quarantine.rows import Quarantine
from receiver.core.retention.prune import Pruner
from tests.support.receiver.fixtures.database import NAME
from tests.support.wire.events import QUEUE, an_event, an_id

SCOPE = {"consumer_name": NAME, "queue_id": QUEUE}
LATER = datetime(9000, 1, 1)  # noqa: DTZ001


@pytest.fixture
def quarantine(receiver):
    return Quarantine(receiver.lane(), **SCOPE)


def failed(number, message, line="shop.py:7"):
    error = HandlerFailed(an_id(number), "ValueError", line, None, "", ValueError(message))
    return RefusedEvent.from_error(an_id(number), an_event(number), error.outcome, error)


async def messages(receiver):
    return sorted(row["message"] for row in await receiver.sql("SELECT message FROM receiver_failures"))


@pytest.mark.oceanbase
async def test_the_largest_texts_replace_earlier_ones(quarantine):
    largest = failed(1, ("😀" * 1999 + "\n") * 20)
    await quarantine.keep(failed(1, "first"))
    await quarantine.keep(largest)
    assert await quarantine.read_failure(an_id(1)) == largest.failure


@pytest.mark.parametrize(("line", "is_shown"), [("shop.py:7", True), ("shop.py:8", False)])
async def test_it_only_explains_its_own_cause(quarantine, line, is_shown):
    await quarantine.keep(failed(1, "first"))
    await quarantine.keep(dataclasses.replace(failed(1, "", line), failure=None))
    assert (await quarantine.read_failure(an_id(1)) is not None) is is_shown


async def test_a_full_quarantine_reuses_its_row(receiver, quarantine, monkeypatch):
    monkeypatch.setattr(rows, "MAX_EVENTS", 1)
    await quarantine.keep(failed(1, "first"))
    await receiver.store().apply(an_event(1))
    await quarantine.keep(failed(2, "second"))
    assert await messages(receiver) == ["second"]


@pytest.mark.oceanbase
async def test_it_is_pruned_with_its_event(receiver, quarantine):
    await quarantine.keep(failed(1, "stored"))
    await receiver.store().apply(an_event(1))
    await quarantine.keep(dataclasses.replace(failed(2, "open"), task_id=an_id(9)))
    async with Pruner(receiver.dsns.admin, **SCOPE) as pruner:
        await pruner.prune_tasks(LATER, dry_run=False)
    assert await messages(receiver) == ["open"]


async def test_pruning_warns_if_it_may_not_delete(receiver, quarantine):
    await quarantine.keep(failed(1, "orphan"))
    await receiver.sql("DELETE FROM receiver_quarantine")
    with capture_logs() as log:
        async with Pruner(receiver.dsns.run, **SCOPE) as pruner:
            await pruner.prune_tasks(LATER, dry_run=False)
    assert "old tracebacks not removed" in [line["event"] for line in log]
