"""The search for a forgotten `await` looks at other people's objects, and must not prolong their lives."""

import gc
import weakref

from receiver.testing import apply, make_event


async def test_an_object_is_freed_at_once_after_a_call_that_was_searched(receiver):
    kept, things = [], []

    async def handler(tx, _event):
        kept.append(tx)  # this causes the search
        things.append(set())
        gc.collect(0)  # the object is now older than those that the search makes

    gc.disable()
    try:
        await apply(handler, make_event(), dsn=receiver.dsns.run.render())
        thing = weakref.ref(things.pop())
        assert thing() is None
    finally:
        gc.enable()


async def test_a_call_with_a_suspected_coroutine_is_freed(receiver):
    async def unused(_transaction):
        pass

    async def handler(tx, _event):
        coroutines.append(unused(tx))
        transactions.add(tx)

    coroutines, transactions = [], weakref.WeakSet()
    await apply(handler, make_event(), dsn=receiver.dsns.run.render())
    await coroutines.pop()
    gc.collect()
    assert not transactions


async def test_the_engines_for_earlier_settings_are_freed(receiver, monkeypatch):
    async def handler(tx, _event):
        dialects.append(weakref.ref(tx.connection.dialect))

    dialects = []
    monkeypatch.setattr("receiver.core.handler.scope._MAX_ENGINES", 1)
    for zone in ("%2B01:11", "%2B02:22"):
        dsn = receiver.dsns.run.render()
        await apply(handler, make_event(), dsn=f"{dsn}{'&' if '?' in dsn else '?'}time_zone={zone}")
    gc.collect()
    assert [dialect() is None for dialect in dialects] == [True, False]
