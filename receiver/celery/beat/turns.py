"""Leader election for `receiver work --beat`, so that only one worker at a time runs Celery's scheduler."""

from __future__ import annotations

import asyncio
from contextlib import asynccontextmanager, suppress
from functools import partial
from typing import TYPE_CHECKING, Any, Final
from uuid import uuid4

from orbit.mysql.errors import DatabaseError
from orbit.mysql.lane import Lane
from orbit.runtime.logs import get_logger, importing_application
from orbit.runtime.progress import watched
from orbit.sdk.errors import InvalidConfiguration
from receiver.celery.beat import names, schedulers
from receiver.celery.beat.process import SchedulerProcess, start_fork_server
from receiver.celery.records.beat import lease
from receiver.celery.records.beat.lease import LEASE_S, read_lease

if TYPE_CHECKING:
    from collections.abc import AsyncIterator

    from orbit.mysql.pool import LanePool
    from orbit.runtime.shutdown import Shutdown
    from orbit.sdk.runner.processes.server import ForkServer
    from receiver.core.settings import ConsumeSettings

POLL_INTERVAL_S: Final = 2.0
RENEW_INTERVAL_S: Final = LEASE_S / 3
PAUSE_AFTER_FAILURE_S: Final = 2 * POLL_INTERVAL_S
"""This is longer than the poll interval, so that another worker gets the next turn."""
QUERY_TIMEOUT_S: Final = 4.0

_log: Final = get_logger(__name__)


class BeatRunner:
    """Runs Celery's scheduler for a worker whenever that is the leader. Raises InvalidConfiguration.

    The constructor forks, so call it before any thread is started.
    """

    def __init__(self, celery: Any, scheduler: object, worker: str) -> None:
        with importing_application():
            scheduler_class = schedulers.import_scheduler(scheduler)
        schedulers.require_encryption_key(celery)
        names.refuse_revealing_names(celery)
        committing_class = schedulers.make_committing_class(scheduler_class)
        self._candidate = lease.Candidate(worker, schedulers.import_path_of(scheduler_class))
        try:
            self._server = start_fork_server(celery, committing_class)
        except InvalidConfiguration:
            raise InvalidConfiguration("--beat needs fork(), so it works neither on Windows nor with gevent") from None

    @asynccontextmanager
    async def taking_turns(self, shutdown: Shutdown, settings: ConsumeSettings, lanes: LanePool) -> AsyncIterator[None]:
        """Take part in the election until the worker begins to shut down, or this context ends.

        After a cancellation, the lease expires by itself.
        """
        # A lane of its own, because those of the pool can all be busy with result functions.
        async with Lane(settings.dsn, name="receiver-beat", hosts=lanes.hosts, allowance=settings.allowance) as writer:
            election = _LeaderElection(self._server, settings, self._candidate, lanes, writer)
            election_task = asyncio.create_task(election.run_until_drain(shutdown), name="receiver-beat")
            try:
                yield
            finally:
                shutdown.drain.set()
                try:
                    await election_task
                finally:
                    self._server.close()


class _LeaderElection:
    def __init__(
        self, server: ForkServer, settings: ConsumeSettings, candidate: lease.Candidate, lanes: LanePool, writer: Lane
    ) -> None:
        self._server, self._scope, self._candidate = server, settings.scope, candidate
        self._lanes, self._writer = lanes, writer
        self._allowance = settings.allowance
        self._token = uuid4().hex
        self._may_have_lease = False
        """Whether the lease is ours, or may be because a COMMIT got no answer."""
        self._has_warned = False

    async def run_until_drain(self, shutdown: Shutdown) -> None:
        failure = None
        try:
            await shutdown.unless(self._run())
        except (EOFError, OSError):
            failure = "the process that starts the scheduler has died"
            _log.error("worker cannot run the scheduler any more", reason=failure, todo="restart this worker")
        await self._release(failure)

    @watched("beat")
    async def _run(self) -> None:
        while True:
            if not await self._try_acquire():
                await asyncio.sleep(POLL_INTERVAL_S)
                continue
            _log.info("scheduler in charge", scheduler=self._candidate.scheduler)
            # Keep one more idle connection during the turn, or each renewal would have to log in again.
            with self._allowance.keeping_one_more():
                failure = await self._run_scheduler()
            if failure is None:
                _log.warning("scheduler gave up its turn", reason="somebody else has changed the lease or a last run")
            else:
                _log.error("scheduler gave up its turn", reason=failure)
            await self._release(failure)
            await asyncio.sleep(PAUSE_AFTER_FAILURE_S if failure else POLL_INTERVAL_S)

    async def _try_acquire(self) -> bool:
        try:
            current_lease = await self._lanes.read(partial(read_lease, scope=self._scope), budget_s=QUERY_TIMEOUT_S)
            # It is available if nobody holds it, or if this token does, because our last COMMIT got no answer.
            if lease.is_available(current_lease, self._token):
                self._may_have_lease = True
                acquire = partial(lease.acquire, scope=self._scope, token=self._token, candidate=self._candidate)
                self._may_have_lease = await self._writer.run(acquire, budget_s=QUERY_TIMEOUT_S)
            else:
                self._may_have_lease = False
        except DatabaseError as error:
            self._warn_once(error)
            return False
        self._has_warned = False
        return self._may_have_lease

    async def _run_scheduler(self) -> str | None:
        """Run the child until it ends or the lease is lost, and return why it has failed.

        Return None if it has not failed, but the lease is lost, or somebody else has changed when an entry last ran.
        """
        with SchedulerProcess.started(self._server, self._scope, self._token) as child:
            try:
                while (ended := await child.wait_for_end(RENEW_INTERVAL_S)) is None:
                    if not await self._renew(has_caught_up=child.has_caught_up):
                        return None
                return ended.failure
            finally:
                await child.kill()

    async def _renew(self, *, has_caught_up: bool) -> bool:
        """Renew the lease, and return False if it is known to be lost.

        After a database error, the child goes on, because each of its transactions checks the lease too.
        """
        renew = partial(lease.renew, scope=self._scope, token=self._token, has_caught_up=has_caught_up)
        try:
            is_ours = await self._writer.run(renew, budget_s=QUERY_TIMEOUT_S)
        except DatabaseError as error:
            self._warn_once(error)
            return True
        self._has_warned = False
        return is_ours

    async def _release(self, failure: str | None) -> None:
        """Release the lease if this worker may have it, and choose a new token.

        With the new token, a COMMIT of this turn that is still under way cannot be mistaken for one of the next turn.
        """
        token, self._token = self._token, uuid4().hex
        may_have_lease, self._may_have_lease = self._may_have_lease, False
        if may_have_lease:
            release = partial(lease.release, scope=self._scope, token=token, failure=failure)
            with suppress(DatabaseError):  # then the lease expires by itself
                await self._writer.run(release, budget_s=QUERY_TIMEOUT_S)

    def _warn_once(self, error: DatabaseError) -> None:
        if not self._has_warned:
            _log.warning("lease of the scheduler not reached", reason=str(error))
        self._has_warned = True
