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
