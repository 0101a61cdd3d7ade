"""Random programs with sessions, listeners and connections end in a handler as on their own engine, or are refused."""

import asyncio
import os
from collections import Counter

import pytest

from receiver.core.inbox.outcome import HandlerFailed
from tests.support.differential import sessions
from tests.support.receiver.fixtures.manual_examples import engine_of
from tests.support.receiver.fixtures.notes_table import apply

FIRST_SEED = int(os.environ.get("FIRST_SEED", "0"))


@pytest.mark.lowest
@pytest.mark.timeout(1800)
@pytest.mark.parametrize("count", [60, pytest.param(2000, marks=pytest.mark.long)])
async def test_no_program_differs_in_silence(receiver, lane, count, record_property):
    admin, ends, different = engine_of(receiver.dsns.admin), Counter(), {}
    await asyncio.to_thread(sessions.create_tables, admin)
    for number, seed in enumerate(range(FIRST_SEED, FIRST_SEED + count)):
        own, joined = sessions.Program(seed, admin.url), sessions.Program(seed, admin.url)
        await asyncio.to_thread(own.run_on_own_engine)
        expected = await asyncio.to_thread(own.take_traces)
        (end,) = await asyncio.gather(apply(lane, joined.run_in_handler, number), return_exceptions=True)
        traces = await asyncio.to_thread(joined.take_traces)
        if isinstance(end, Exception):
            assert isinstance(end, HandlerFailed), end
            assert (end.exception, traces.rows) == ("NotAllowed", []), f"seed {seed}: {end}"
        elif traces != expected:
            different[seed] = joined.listeners, joined.steps, traces, expected
        ends[getattr(end, "reason", "stored")[:60]] += 1
    record_property("ends", dict(ends))
    assert not different, f"{len(different)} of {ends}"
    assert ends["stored"] > count / 3, ends
