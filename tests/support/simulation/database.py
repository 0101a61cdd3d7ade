"""A model of MySQL at READ COMMITTED: sessions, exclusive row locks and deadlocks. A row's key is (table, id)."""

import asyncio
import math
from collections import defaultdict
from contextlib import nullcontext
from itertools import count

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
        self.locks = defaultdict(asyncio.Lock)
        self.owners = {}
        self.contended = set()
        """Only these rows need a timer for their locks, and timers are most of what a run costs."""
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
        for result in map(history.results.get, stored):
            history.check(result.event_id not in history.discarded, "stored although discarded", result.event_id)
            view = self.rows.get(("views", str(result.task)))
            is_stale = view is not None and view["task_version"] > result.version
            has_effect = result.function is None or result.version in self.effects[result.task]
            history.check(has_effect or is_stale, "stored without effect", result.event_id)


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
        self._job = asyncio.create_task(work)
        return self._job

    def read(self, key):
        return self.writes.get(key) or self.database.rows.get(key)

    async def lock(self, key, timeout_s=DEFAULT_TIMES.row_lock_s):
        if key in self._held:
            return
        database = self.database
        if owner := database.owners.get(key):
            database.contended.add(key)
            database.history.note(self.name, "waits for", *key, "of", owner.name)
        while owner is not None:
            if owner is self:
                # InnoDB would choose the transaction that has written least, which need not be this one.
                database.history.deadlocks += 1
                self.roll_back()
                raise ServerError(DEADLOCK)
            owner = database.owners.get(owner._wanted)
        self._wanted = key
        try:
            async with asyncio.timeout(timeout_s) if key in database.contended else nullcontext():
                await database.locks[key].acquire()
        except TimeoutError:
            raise ServerError(LOCK_WAIT_TIMEOUT) from None
        finally:
            self._wanted = None
        database.owners[key], self._held[key] = self, now()

    def commit(self):
        self.database.apply(self)
        self.roll_back()

    def roll_back(self):
        locked_at = [at for (table, _), at in self._held.items() if table == "shared"]
        if locked_at and not self._is_application:
            self.database.history.lock_holds_s.append(now() - locked_at[0])
        for key in self._held:
            del self.database.owners[key]
            self.database.locks[key].release()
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
