"""The service for a connection of `pulse.worker.v1`: one session of one worker process.

The capacity is the maximum number of attempts that the instance holds. They are counted in the database, so a reconnect
does not count them twice. Tasks are only assigned after the first capacity of the session is confirmed, so that the
worker can resume its attempts first. If a newer session of the same instance has begun, this one gets an error and
ends, at its next request or the next check of the pusher.

When the connection ends, the attempts keep their leases. The worker can reconnect and resume them, or the leases end.
Assignments that the worker has neither started nor resumed may not have arrived, so they are sent again.
"""

from __future__ import annotations

import asyncio
import math
from contextlib import contextmanager
from dataclasses import replace
from typing import TYPE_CHECKING, Final

from orbit.mysql.errors import DatabaseError, log_fields
from orbit.protocol.errors import InvalidValue
from orbit.protocol.worker.attempt import Attempt, AttemptState, Finish
from orbit.protocol.worker.frames import Capacity
from orbit.protocol.worker.next_task import ResultWithNext
from orbit.protocol.worker.submission import Recall, Recalled, Submit
from orbit.runtime.logs import get_logger
from orbit.server.handoff import Waiter
from orbit.server.services.workers import assignments, attempts, claim, instances, new_tasks, worker_state
from orbit.server.services.workers.assignments import Claimed, NextClaim
from orbit.server.wake import Watch, instance_key, queue_key
from orbit.server.web.sessions.notices import Notices
from orbit.server.web.sessions.paced import AssignmentPacer
from orbit.server.web.sessions.service import turn
from orbit.server.web.sessions.spliced import check_spliced
from orbit.server.web.sessions.submissions import submit_own

if TYPE_CHECKING:
    from collections.abc import Hashable, Iterator

    from orbit.protocol.session.body import Body
    from orbit.protocol.session.machine import Requested
    from orbit.protocol.worker.assignment import Assignment
    from orbit.protocol.worker.attempt import Lease
    from orbit.protocol.worker.frames import Hello, Welcome
    from orbit.protocol.worker.next_task import NextTask
    from orbit.server.platform import Platform
    from orbit.server.services.caller import Caller
    from orbit.server.services.workers.session import Session
    from orbit.server.services.workers.worker_state import WorkerState
    from orbit.server.web.sessions.service import Push, Reply

ASSIGN: Final = "task.assign"
CANCEL: Final = "task.cancel"
SOON: Final = 0.1
"""When to try again to get tasks that other transactions had locked, as a share of `Limits.node_poll_s`."""
LINGER_S: Final = 0.01
LINGER_SHARE: Final = 0.2
"""The longest wait of a report for others, and as a share of its task's time, so that short tasks lose little."""

_log = get_logger(__name__)


class Worker:
    """One connection's worker: a `Service` of the socket loop."""

    def __init__(self, platform: Platform, caller: Caller) -> None:
        self._platform = platform
        self._caller = caller
        # This lock is held while a capacity is confirmed, and while tasks are claimed and pushed. So after the
        # confirmation of a capacity, the worker is never assigned more than that. See `paced` for those that wait.
        self._pushing = asyncio.Lock()
        self._confirmed = False
        self._known: set[str] = set()
        """Attempts that the worker knows in this session and has not started."""
        self._pacer = AssignmentPacer(platform.limits.assignment_buffer, self._send)
        self._push: Push | None = None
        self._starting: set[str] = set()
        self._ending: set[str] = set()
        """The attempts that the worker starts and ends now. Its next claim can be in the same transaction."""
        self._notices = Notices(platform.limits.cancellation_buffer, platform.limits.task_lease_s)
        self._full = False
        """The worker had no room at the last look, so a started or ended attempt is a reason for the next one."""
        self._crowded = False
        """The worker had too many attempts that it had not started."""
        self._watches: tuple[Watch, ...] = ()
        self._told = Watch()
        """Notified when something happened to the instance that its session did not do, such as a cancellation."""
        self._carried: WorkerState | None = None
        """The worker's state as it was last read, updated with what this session has done since."""
        self._started: set[str] = set()
        self._ended: set[str] = set()
        """What the worker has started and ended since the last look began."""
        self._running_since: dict[str, float] = {}
        """When each attempt was started that a report has asked for. So there is none unless tasks have waited."""
        self._unconfirmed = False
        """The COMMIT of a claim is not confirmed, and may still be in progress."""
        self._look_again_at = 0.0
        self._greeted: Session | None = None

    async def greet(self, hello: Hello) -> Welcome:
        """Begin the session. Raises the errors of `instances.register`."""
        self._greeted, welcome = await instances.register(self._platform, self._caller, hello)
        self._waiter: Waiter[Session, Claimed] = Waiter(self._greeted, self._may_get_more)
        self._kinds = {new_tasks.kind_of(hello.queue_id, capability) for capability in hello.capabilities}
        _log.info("worker greeted", instance_id=hello.instance_id, revision=welcome.revision)
        return welcome

    def line(self, request: Requested) -> Hashable:
        """There is one line for each attempt and each submission, and one for capacities."""
        match request.body:
            case Attempt(attempt_id=attempt_id) | Finish(attempt=Attempt(attempt_id=attempt_id)):
                return attempt_id
            case Submit():
                return request.message_id
            case Recall(message_id=message_id):
                return message_id
        return ""

    async def serve(self, request: Requested, reply: Reply, begin_by: float) -> None:
        """Carry out a capacity or a command. Raises ApiError SESSION_FENCED if the session was replaced."""
        match request.type, request.body:
            case _, Capacity() as capacity:
                async with turn(self._pushing, begin_by):
                    confirmed = await instances.announce(self._platform, self._session, capacity)
                    # A task may have been assigned to the worker just before its capacity changed.
                    await self._waiter.passed_on.wait()
                    await reply(confirmed)
                    self._confirmed = True
                    self._carried = None
                self._look()
            case "worker.resume", Attempt() as attempt:
                self._known.add(attempt.attempt_id)
                await reply(await attempts.resume(self._platform, self._session, attempt))
            case "task.start", Attempt() as attempt:
                self._known.add(attempt.attempt_id)
                await self._pacer.read(attempt.attempt_id)
                with self._changing(attempt, self._starting):
                    result = await attempts.start(self._platform, self._session, request.message_id, attempt)
                    self._carry(result.lease)
                await reply(result)
            case "task.renew", Attempt() as attempt:
                await reply(await attempts.renew(self._platform, self._session, request.message_id, attempt))
            case "task.finish", Finish() as report:
                await self._finish(request.message_id, report, reply)
            case _, Submit() as submit:
                submitter = new_tasks.Submitter(self._waiter, request.message_id)
                answer = await submit_own(self._platform, self._caller, submit, submitter)
                await self._reply_with(answer.next, answer, replace(answer, next=None), reply)
            case _, Recall(message_id=message_id):
                started = await new_tasks.recall(self._platform, self._session, message_id)
                without = Recalled(message_id=message_id)
                await self._reply_with(started, replace(without, next=started), without, reply)
            case _:
                raise TypeError("the vocabulary has a request that is not implemented")

    async def _finish(self, message_id: str, report: Finish, reply: Reply) -> None:
        # A pusher that rests has found no task, so a search would only delay the report.
        may_find = (self._full or self._pushing.locked()) and not self._platform.draining.is_set()
        needs_own_claim = self._carried is not None and self._carried.limited
        claims = report.start_next and may_find and not needs_own_claim
        linger_s = self._linger_s(report.attempt) if claims else 0.0
        # A report that claims leaves no room for the pusher to fill.
        with self._changing(report.attempt, set() if claims else self._ending):
            answer = await attempts.finish(
                self._platform, self._session, message_id, report, claims=claims, linger_s=linger_s
            )
            result = answer.result if isinstance(answer, ResultWithNext) else answer
            self._carry(result.lease)
            if isinstance(answer, ResultWithNext):
                self._carry(answer.next.start.lease)
                self._running_since[answer.next.attempt.attempt_id] = asyncio.get_running_loop().time()
        await self._reply_with(answer.next if isinstance(answer, ResultWithNext) else None, answer, result, reply)

    async def _reply_with(self, started: NextTask | None, answer: Body, without: Body, reply: Reply) -> None:
        """Send an answer that may have a started task, or the one `without` it if that task cannot be sent."""
        if started is not None:
            try:
                await check_spliced(started.task.payload, "body.next.task.payload", self._platform.limits)
                await reply(answer)
            except InvalidValue as error:  # as in `_send`
                _log.error("task cannot be sent", task_id=started.task.task_id, reason=str(error))
            else:
                return
        await reply(without)

    def _linger_s(self, attempt: Attempt) -> float:
        """In a backlog, a report waits for those of the other slots, for a share of the time that its task took."""
        now = asyncio.get_running_loop().time()
        took_s = now - self._running_since.pop(attempt.attempt_id, now)
        return min(LINGER_S, LINGER_SHARE * took_s) if self._running_since else 0.0

    async def push_all(self, push: Push) -> None:
        """Push cancellations, and assign tasks while the worker has capacity. Raises ApiError SESSION_FENCED."""
        self._push = push
        queue, instance = queue_key(self._session.queue_id), instance_key(self._session.instance_id)
        limits = self._platform.limits
        poll_s = limits.node_poll_s
        with (
            self._platform.wake.watch(queue, instance) as any_news,
            self._platform.wake.watch(instance) as own_news,
            self._platform.wake.watch(instance) as self._told,
        ):
            self._watches = (any_news, own_news)
            while True:
                for watch in self._watches:
                    watch.arm()
                match await self._round(push):
                    case NextClaim.AT_ONCE:
                        pass
                    case NextClaim.SOON:
                        await asyncio.sleep(SOON * poll_s)
                    case NextClaim.LATER if self._full:
                        # The worker has no free capacity, so new tasks in the queue do not matter.
                        await own_news.wait(poll_s)
                    case NextClaim.LATER:
                        await self._rest(any_news)

    async def _rest(self, news: Watch) -> None:
        """Wait for news. Until then, a transaction that accepts a new task can assign it to this worker."""
        limits, loop = self._platform.limits, asyncio.get_running_loop()
        until = loop.time() + limits.node_rest_s

        async def send(claimed: Claimed, confirmed: bool) -> None:
            await self._hand_over(claimed if confirmed else Claimed(unconfirmed=True))

        look_at = math.inf
        while True:
            # Other nodes can end and cancel what the worker has. The node's poller only notices new tasks.
            look_at = math.inf if self._has_nothing else min(look_at, loop.time() + limits.node_poll_s)
            with self._platform.handoff.join(self._waiter, self._kinds):
                is_taken = await self._waiter.wait(news, min(look_at, until) - loop.time(), send)
            if not self._may_get_more():
                return
            if not is_taken and (news.notified or look_at >= until or not self._has_nothing):
                return

    async def _hand_over(self, claimed: Claimed) -> None:
        """Push the tasks of a claim."""
        self._unconfirmed = claimed.unconfirmed
        if claimed.unconfirmed:
            self._carried = None
        elif self._carried is not None:
            self._carried = self._carried.after(
                claimed=[assigned.attempt.attempt_id for assigned in claimed.assignments]
            )
        for lease in claimed.started:
            self._carry(lease)
        # Let the commands of the same batch be answered first. Before that, the worker still has their attempts.
        await asyncio.sleep(0)
        for assignment in claimed.assignments:
            await self._assign(assignment)

    async def _round(self, push: Push) -> NextClaim:
        """Check once, and push tasks and cancellations."""
        try:
            async with self._pushing:
                return await self._look_and_push(push)
        except DatabaseError as error:
            # An unconfirmed COMMIT may have assigned tasks. They are assigned again, or their leases end.
            _log.warning("claim failed", **log_fields(error))
            self._carried = None
            return NextClaim.LATER

    async def _look_and_push(self, push: Push) -> NextClaim:
        now = asyncio.get_running_loop().time()
        known = self._carried
        if known is None or known.closed or self._told.notified or now >= self._look_again_at:
            known = await self._look_up(push)
            self._look_again_at = now + self._platform.limits.node_poll_s
        if known is None or self._platform.draining.is_set():
            return NextClaim.LATER
        self._full = not known.closed and not self._has_room(known)
        if self._full or known.closed:
            return NextClaim.LATER
        claimed = await claim.claim(self._platform, self._session, lambda: self._carried or known)
        await self._hand_over(claimed)
        # If an attempt did not end in time for this claim, its end causes the next look.
        self._full = claimed.full
        if claimed.full and self._carried is not None and self._carried.room:
            # It has ended since, or the worker's capacity or its queue has changed.
            self._carried = None
            return NextClaim.AT_ONCE
        return claimed.then

    async def _look_up(self, push: Push) -> WorkerState | None:
        """Read the state; push cancellations, and assignments that did not arrive.

        None before the first capacity and while the node stops.
        """
        self._told.arm()
        self._started.clear()
        self._ended.clear()
        state = await worker_state.look(self._platform, self._session, after_claims=self._unconfirmed)
        state = self._since_look(state)
        self._running_since = {
            attempt_id: at for attempt_id, at in self._running_since.items() if attempt_id in state.held
        }
        if not self._confirmed:
            return None
        await self._cancel(state, push)
        await self._pacer.only(state.unstarted)
        if self._platform.draining.is_set():
            return None
        lost = state.unstarted - self._known
        if room := state.room_for(len(lost)):
            for assignment in (await assignments.again(self._platform, self._session, lost))[:room]:
                await self._assign(assignment)
        self._unconfirmed = False
        self._carried = self._since_look(state)
        return self._carried

    def _carry(self, lease: Lease) -> None:
        """Note what was committed for an attempt of this session."""
        if lease.state is AttemptState.RUNNING:
            self._known.discard(lease.attempt_id)
            self._started.add(lease.attempt_id)
        elif lease.state is AttemptState.ENDED:
            self._ended.add(lease.attempt_id)
        if self._carried is not None:
            self._carried = self._since_look(self._carried)

    def _since_look(self, state: WorkerState) -> WorkerState:
        """An attempt that a report has started is also a new one."""
        return state.after(claimed=self._started, started=self._started, ended=self._ended)

    @contextmanager
    def _changing(self, attempt: Attempt, changing: set[str]) -> Iterator[None]:
        """Start or end an attempt. If the worker had no room for more tasks, look for some at the same time."""
        changing.add(attempt.attempt_id)
        self._look_if_room()
        try:
            yield
        finally:
            changing.discard(attempt.attempt_id)
            self._look_if_room()

    def _look_if_room(self) -> None:
        if self._full and (self._carried is None or self._has_room(self._carried)):
            self._look()

    def _has_room(self, known: WorkerState) -> bool:
        """Return whether to claim tasks now.

        This expects that the starts and ends in progress succeed. If they do not, the claim finds no room.
        """
        soon = known.after(started=self._starting, ended=self._ending)
        # A worker that had too many assignments to start gets the next ones after it has started half of them.
        self._crowded = soon.crowded or (self._crowded and len(soon.unstarted) > soon.unstarted_max // 2)
        # If assignments wait in the node, the worker may be dead. Each task that it gets would lose an attempt.
        return soon.room > 0 and not (self._crowded or self._pacer.waits)

    async def _assign(self, assignment: Assignment) -> None:
        self._known.add(assignment.attempt.attempt_id)
        await self._pacer.push(assignment)

    async def _send(self, assignment: Assignment) -> None:
        assert self._push is not None, "tasks are only assigned while `push_all` runs"
        try:
            await check_spliced(assignment.task.payload, "body.task.payload", self._platform.limits)
            await self._push(ASSIGN, assignment)
        except InvalidValue as error:
            # The task does not fit into a frame. Its attempts end without a start, so that people can see it. Other
            # tasks go on.
            _log.error("task cannot be sent", task_id=assignment.task.task_id, reason=str(error))

    async def _cancel(self, state: WorkerState, push: Push) -> None:
        """Notify the worker about attempts to cancel, each only once in this session."""
        gone = self._known - state.unstarted
        untold: set[str] = set()
        if self._session.cancellation_notifications and not (state.to_end or gone):
            self._notices.due((), (), asyncio.get_running_loop().time())
        elif self._session.cancellation_notifications:
            asked, ended = await worker_state.cancellations(self._platform, self._session, gone)
            chosen = self._notices.due(asked, ended, asyncio.get_running_loop().time())
            untold = ({cancellation.attempt_id for cancellation in asked} & ended) - {
                cancellation.attempt_id for cancellation in chosen
            }
            for cancellation in chosen:
                await push(CANCEL, cancellation)
        self._known -= gone - untold

    def _may_get_more(self) -> bool:
        """Whether new tasks can be assigned to the worker by the transactions that accept them."""
        known = self._carried
        if known is None or known.closed or known.limited:
            return False
        return known.room > 0 and self._has_room(known)

    @property
    def _has_nothing(self) -> bool:
        """Whether the worker certainly has no task."""
        return self._carried is not None and not self._carried.held and not self._known

    def _look(self) -> None:
        for watch in self._watches:
            watch.notify()

    @property
    def _session(self) -> Session:
        assert self._greeted is not None, "the socket loop greets first"
        return self._greeted
