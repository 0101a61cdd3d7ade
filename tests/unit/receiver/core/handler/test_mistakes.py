"""How the mistakes of a handler reach the log and those who record them."""

import asyncio

from structlog.testing import capture_logs

from receiver.core.handler.mistakes import Mistake, MistakeKind, Mistakes
from tests.support.processes.waiting import DEADLINE_S
from tests.support.timeouts import turns
from tests.support.wire.events import an_event

LATE = Mistake(MistakeKind.LATE_WRITE, "shop.py:7")


def test_a_repeated_mistake_is_logged_once():
    mistakes = Mistakes()
    with capture_logs() as lines:
        mistakes.note(LATE, an_event(1))
        mistakes.note(LATE, an_event(2))
    assert ([line["reason"] for line in lines], mistakes.count) == ([LATE.title], 2)


async def test_a_mistake_ends_the_wait_for_one():
    mistakes = Mistakes()
    waiting = asyncio.create_task(mistakes.wait())
    await turns()
    assert not waiting.done()
    mistakes.note(LATE, an_event())
    await asyncio.wait_for(waiting, DEADLINE_S)
