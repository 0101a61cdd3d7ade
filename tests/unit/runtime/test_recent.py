"""One question for many callers, and not more often than allowed."""

from __future__ import annotations

import asyncio

from orbit.runtime.recent import CachedValue


async def test_callers_share_a_question_and_its_answer_for_a_while() -> None:
    asked = 0
    go = asyncio.Event()

    async def ask() -> int:
        nonlocal asked
        asked += 1
        await go.wait()
        return asked

    recent = CachedValue(ask, every_s=3600)
    callers = [asyncio.create_task(recent.get()) for _ in range(5)]
    await asyncio.sleep(0)
    callers[0].cancel()
    await asyncio.wait(callers[:1])
    go.set()
    assert await asyncio.gather(*callers[1:]) == [1] * 4
    assert await recent.get() == 1
    await recent.close()


async def test_a_new_question_follows_when_the_answer_is_old() -> None:
    asked = 0

    async def ask() -> int:
        nonlocal asked
        asked += 1
        return asked

    recent = CachedValue(ask, every_s=0)
    assert [await recent.get(), await recent.get()] == [1, 2]


async def test_closing_ends_a_question_under_way() -> None:
    recent = CachedValue(asyncio.Event().wait, every_s=0)
    caller = asyncio.create_task(recent.get())
    await asyncio.sleep(0)
    async with asyncio.timeout(10):
        await recent.close()
        await asyncio.wait({caller})
    assert caller.cancelled()
