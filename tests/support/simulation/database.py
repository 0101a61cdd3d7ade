"""A model of MySQL at READ COMMITTED: sessions, row locks and deadlocks. A row's key is (table, id)."""

import asyncio
import math
from collections import defaultdict
from itertools import count, takewhile

from orbit.error_numbers import DEADLOCK, LOCK_WAIT_TIMEOUT
from orbit.mysql.times import DEFAULT_TIMES
from tests.support.simulation.clock import now


class ServerError(Exception):
    def __init__(self, errno):
        self.errno = errno


class Database:
    def __init__(self, history):
        self.history = history
        self.rows = {}
        self.effects = defaultdict(list)
        """The versions for which the handler's work has committed, by task."""
        self.sessions = {}
        self.session_ids = count(1)
        self.owners = {}
        """For each locked row, the sessions that have it, and whether each shares it."""
        self.waiters = defaultdict(list)
        """For each row, the sessions that wait for it, in their order."""
        self.started_at = -1000.0
        self.failed_at = -math.inf
        """When a fault has last hit a receiver's statement."""
        self.tried_at = {}
        """When a statement about each event was last sent."""

    def stop(self, until):
        self.started_at = until
        for session in list(self.sessions.values()):
            session.kill()

    def apply(self, session):
        history = self.history
        stored = [name for table, name in session.writes if table == "inbox"]
        history.note(session.name, "commits", *stored)
        if stored:
            history.batches.append(len(stored))
        self.rows |= session.writes
        for result in session.effects:
            versions = self.effects[result.task]
            history.check(result.version not in versions, "took effect twice", result.event_id)
            history.check(result.version >= max(versions, default=0), "out of order", result.event_id)
            versions.append(result.version)
            history.note_effect(result)
        for result in map(history.results.get, stored):
            history.check(result.event_id not in history.discarded, "stored although discarded", result.event_id)
            view = self.rows.get(("views", str(result.task)))
            is_stale = view is not None and view["task_version"] > result.version
            has_effect = result.function is None or result.version in self.effects[result.task]
            history.check(has_effect or is_stale, "stored without effect", result.event_id)
            history.awaited.pop(result.event_id, None)


class Session:
    """The server's side of one transaction."""

    def __init__(self, database, client):
        self.database = database
        self.id = next(database.session_ids)
        self.name = f"{client}#{self.id}"
        self.writes = {}
        self.effects = []
        self.idle_since = now()
        self._is_application = client == "application"
        self._job = None
        self._held = {}
        self._wanted = None
        self._woken = asyncio.Event()
        self.mark = None
        self.busy_since = now()
        database.sessions[self.id] = self
        database.history.transactions_at.append(now())

    @property
    def is_open(self):
        return self.id in self.database.sessions

    @property
    def is_busy(self):
        return self._job is not None and not self._job.done()

    def start(self, work):
        """Work goes on when its client has left, as a statement does in MySQL."""
        self._job, self.busy_since = asyncio.create_task(work), now()
        return self._job

    def read(self, key):
        return self.writes.get(key) or self.database.rows.get(key)

    async def lock(self, key, timeout_s=DEFAULT_TIMES.row_lock_s, *, shared=False):
        if key in self._held:
            return
        database = self.database
        self._wanted = key, shared
        try:
            if blockers := self._blockers():
                database.history.note(self.name, "waits for", *key, "of", blockers[0].name)
                await self._wait_for(key, timeout_s)
            database.owners.setdefault(key, {})[self], self._held[key] = shared, now()
        finally:
            self._wanted = None

    async def _wait_for(self, key, timeout_s):
        database = self.database
        if self._waits_for(self):
            # InnoDB would choose the transaction that has written least, which need not be this one.
            database.history.deadlocks += 1
            self.roll_back()
            raise ServerError(DEADLOCK)
        database.waiters[key].append(self)
        try:
            async with asyncio.timeout(timeout_s):
                while self._blockers():
                    self._woken.clear()
                    await self._woken.wait()
        except TimeoutError:
            raise ServerError(LOCK_WAIT_TIMEOUT) from None
        finally:
            database.waiters[key].remove(self)
            self._wake(key)

    def _blockers(self):
        if self._wanted is None:
            return []
        key, shared = self._wanted
        ahead = takewhile(lambda other: other is not self, self.database.waiters.get(key, ()))
        requests = [*self.database.owners.get(key, {}).items(), *((other, other._wanted[1]) for other in ahead)]
        return [other for other, is_shared in requests if not (shared and is_shared)]

    def _waits_for(self, session):
        return any(other is session or other._waits_for(session) for other in self._blockers())

    def _wake(self, key):
        for waiter in self.database.waiters.get(key, ()):
            waiter._woken.set()

    def commit(self):
        self.database.apply(self)
        self.roll_back()

    def roll_back(self):
        locked_at = [at for (table, _), at in self._held.items() if table == "shared"]
        if locked_at and not self._is_application:
            self.database.history.lock_holds_s.append(now() - locked_at[0])
        for key in self._held:
            del self.database.owners[key][self]
            if not self.database.owners[key]:
                del self.database.owners[key]
            self._wake(key)
        self._held, self.writes, self.effects = {}, {}, []

    def disconnect(self):
        if self.is_busy:
            self._job.add_done_callback(lambda _: self.kill())
        else:
            self.kill()

    def kill(self):
        if self.is_busy:
            self._job.cancel()
        self.roll_back()
        self.database.sessions.pop(self.id, None)
