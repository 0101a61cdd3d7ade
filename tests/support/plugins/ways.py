"""The ways to run a transaction: the framework's own, and the receiver's with a plain or an async handler.

A transaction is a list of calls, one for each event. It only has several where `receiver reprocess` runs the events of
one subject. A call is a list of steps, which are functions of the session.
"""

import asyncio
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from contextvars import Context
from dataclasses import replace

from orbit.mysql.errors import CommitUnconfirmed
from orbit.mysql.lane import Lane
from receiver.core.handler.call import Handler
from receiver.core.inbox.outcome import HandlerFailed
from receiver.core.inbox.unchecked import UncheckedStore
from receiver.core.setup.install import AlreadyInstalled, init
from receiver.testing import QUEUE_ID, apply, make_event
from tests.support.database.lanes import PATIENT
from tests.support.receiver.storing import in_sequence, store_all
from toxiproxy import HoldCommit, MySQLProxy

DEADLINE_S = 60

_loop = asyncio.new_event_loop()
threading.Thread(target=_loop.run_forever, daemon=True).start()
_pages = ThreadPoolExecutor(1)


class Planned(Exception):
    """The failure of a handler that a scenario asks for."""


def _wait(coroutine):
    return asyncio.run_coroutine_threadsafe(coroutine, _loop).result(2 * DEADLINE_S)


class Way:
    def __init__(self, site):
        self.site = site

    def elsewhere(self, step):
        """Run a step as a page does: in another thread, with its own connection, and outside of any transaction."""
        # In the caller's context, the receiver would take it for the work of a running handler.
        return Context().run(_pages.submit, self.site.outside, step).result(DEADLINE_S)


class Plain(Way):
    def transact(self, *calls, before_commit=None):
        """Return whether the calls were committed. `before_commit` runs in another thread, after the last step."""
        try:
            with self.site.transaction() as session:
                for call in calls:
                    for step in call:
                        step(session)
                if before_commit is not None:
                    with ThreadPoolExecutor(1) as other:
                        other.submit(before_commit).result(DEADLINE_S)
        except Planned:
            return False
        return True

    alone = transact


class Receiver(Way):
    def __init__(self, site, dsn, kind):
        super().__init__(site)
        self._dsn, self._kind = dsn, kind
        self._lane = _wait(self._open())

    async def _open(self):
        with suppress(AlreadyInstalled):
            await init(self._dsn)
        return await Lane(self._dsn, name="plugins", times=PATIENT).__aenter__()

    def alone(self, call):
        """Run one call as an application's test does. Return whether it was committed."""
        event = make_event()
        try:
            handler = self._handler({event.event_id: call})
            return _wait(apply(handler, event, dsn=self._dsn.render(), timeout_s=DEADLINE_S)) == "applied"
        except Planned:
            return False

    def transact(self, *calls, before_commit=None):
        """Return whether the calls were committed. `before_commit` runs while a proxy holds the COMMIT back."""
        events = [make_event() for _ in calls]
        group = list(zip(events, calls, strict=True))
        return _wait(self._store(self._lane, group) if before_commit is None else self._held(group, before_commit))

    def backlog(self, calls):
        """Let the inbox's queue choose the transactions for these calls."""
        events = [make_event() for _ in calls]
        handler = Handler(self._handler({event.event_id: call for event, call in zip(events, calls, strict=True)}))
        assert all(outcome.applied for outcome in _wait(store_all(self._dsn, handler, events)))

    def lose_commit(self, fault, call):
        """Run a call whose COMMIT gets no answer. Return a function that stores the same event again."""
        group = [(make_event(), call)]
        _wait(self._lost(group, fault))
        return lambda: _wait(self._store(self._lane, group))

    def commit_late(self, call, meanwhile):
        """Run a call whose COMMIT only reaches MySQL after the receiver has given it up, and after `meanwhile`."""

        async def work():
            async with MySQLProxy(*self._dsn.hosts[0]) as proxy, self._through(proxy, commit_s=0.2) as lane:
                armed = proxy.arm(HoldCommit(released := asyncio.Event()))
                with suppress(CommitUnconfirmed):
                    await self._store(lane, [(make_event(), call)])
                assert (armed.fired, armed.finished) == (True, False)
                await asyncio.to_thread(meanwhile)
                released.set()
                await armed.wait_finished(DEADLINE_S)

        _wait(work())

    async def _held(self, group, before_commit):
        async with MySQLProxy(*self._dsn.hosts[0]) as proxy, self._through(proxy) as lane:
            armed = proxy.arm(HoldCommit(released := asyncio.Event()))
            storing = asyncio.create_task(self._store(lane, group))
            holding = asyncio.create_task(armed.wait(DEADLINE_S))
            await asyncio.wait((storing, holding), return_when=asyncio.FIRST_COMPLETED)
            holding.cancel()
            if armed.fired:
                await asyncio.to_thread(before_commit)
            released.set()
            return await storing

    async def _lost(self, group, fault):
        async with MySQLProxy(*self._dsn.hosts[0]) as proxy, self._through(proxy) as lane:
            armed = proxy.arm(fault)
            try:
                await self._store(lane, group)
            except CommitUnconfirmed:
                assert armed.fired
            else:
                raise AssertionError("the COMMIT was not reported as unconfirmed")

    def _through(self, proxy, **times):
        return Lane(self._dsn.with_host("127.0.0.1", proxy.port), name="plugins", times=replace(PATIENT, **times))

    async def _store(self, lane, group):
        events = [event for event, _ in group]
        handler = Handler(self._handler({event.event_id: call for event, call in group}))
        try:
            if len(events) > 1:
                await in_sequence(lane, handler, events)
                return True
            # With a name of its own, it has its own turn. So a scenario can run one while another is still open.
            store = UncheckedStore(lane, consumer_name=events[0].event_id, queue_id=QUEUE_ID, on_result=handler)
            await store.apply(events[0], budget_s=DEADLINE_S)
        except HandlerFailed as failed:
            if isinstance(failed.error, Planned):
                return False
            raise failed from failed.error
        return True

    def _handler(self, calls):
        def plain(transaction, event):
            for step in calls[event.event_id]:
                self.site.in_handler(transaction, step)

        async def asynchronous(transaction, event):
            for step in calls[event.event_id]:
                await self.site.in_async_handler(transaction, step)

        return plain if self._kind == "def" else asynchronous
