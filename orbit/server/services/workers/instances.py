"""Worker instances and their sessions, with their capacity.

An instance is one worker process. Its first hello fixes the credential, queue, capabilities, flags and secret. Later
hellos of the same instance must have the same values. A credential that has replaced the first one counts as the same,
so that it can be replaced while the worker runs. Each hello begins a new session with a higher `revision`, and
ends all earlier ones, on any node: every command, capacity and claim compares the revision. The capacity is an absolute
number. It renews the session, but no lease. Drain belongs to the instance, so it is still valid after a reconnect, and
cannot be undone. It only stops new assignments.
"""

from __future__ import annotations

import hashlib
from collections.abc import Awaitable, Callable
from datetime import UTC, datetime, timedelta
from typing import TYPE_CHECKING, cast

from orbit.mysql.errors import DuplicateKey
from orbit.protocol.errors import ApiError, ErrorCode
from orbit.protocol.json import strict
from orbit.protocol.version import VERSION
from orbit.protocol.worker.frames import Capacity, Hello, Welcome
from orbit.server.decide import queue_names
from orbit.server.decide.backlog import Backlog
from orbit.server.records import instances as sql
from orbit.server.services.access import check_queue, succeeds
from orbit.server.services.caller import Caller
from orbit.server.services.workers import descriptions
from orbit.server.services.workers.session import Session
from orbit.server.wake import instance_key

if TYPE_CHECKING:
    from orbit.mysql.transaction import Transaction
    from orbit.server.decide.backlog import Kind
    from orbit.server.platform import Platform


class _Raced(Exception):
    """Another hello created the instance between the SELECT and the INSERT."""


async def register(platform: Platform, caller: Caller, hello: Hello) -> tuple[Session, Welcome]:
    """Begin a session, and create the instance if it is new. The caller's permissions were already checked.

    Raises ApiError: NOT_FOUND or PERMISSION_DENIED for the queue, INVALID_PROOF for a wrong secret, and
    IDEMPOTENCY_CONFLICT for values that differ from the first hello. Also raises the errors of `LanePool.run`. After a
    cancellation, the session may have begun; the next hello begins another one.
    """
    await check_queue(platform, caller, hello.queue_id)

    async def work(tx: Transaction) -> tuple[datetime, int, bool]:
        row = await tx.fetch_one(sql.REGISTRATION, {"instance_id": hello.instance_id})
        if row is None:
            return await _register(tx, platform, caller, hello), 1, False
        now, secret_sha256, credential_id, registration, revision, drain = row
        if not hello.instance_secret.matches(secret_sha256):
            raise ApiError(ErrorCode.INVALID_PROOF, "the instance has another secret")
        same = credential_id == caller.credential_id or await succeeds(tx, caller.credential_id, credential_id)
        if not same or registration != _digest(hello):
            raise ApiError(ErrorCode.IDEMPOTENCY_CONFLICT, "the instance has already registered with other values")
        await tx.execute(
            sql.BEGIN_SESSION,
            {
                "the_instance_id": hello.instance_id,
                "revision": revision + 1,
                "credential_id": caller.credential_id,
                "session_until": _until(platform, now),
                "node": platform.node,
                "now": now,
            },
        )
        platform.wake.after(tx, [instance_key(hello.instance_id)])
        return now, revision + 1, bool(drain)

    now, revision, drain = await _first_or_next(platform, work)
    session = Session(
        instance_id=hello.instance_id,
        revision=revision,
        queue_id=hello.queue_id,
        capacity_max=hello.capacity,
        capabilities=hello.capabilities,
        concurrency_keys=hello.concurrency_keys,
        cancellation_notifications=hello.cancellation_notifications,
        registration=_digest(hello),
        secret=hello.instance_secret,
        backlog=_shared_backlog(platform, hello),
    )
    return session, _welcome(session, now, _until(platform, now), capacity=0, drain=drain)


async def announce(platform: Platform, session: Session, capacity: Capacity) -> Welcome:
    """Set the instance's capacity, and renew its session. Safe to repeat and to cancel.

    Raises ApiError: SESSION_FENCED, STATE_CONFLICT if a drain is undone, and INVALID_ARGUMENT for more than in the
    hello, wrong groups or a late description. Also raises the errors of `LanePool.run`.
    """

    async def work(tx: Transaction) -> datetime:
        row = await tx.fetch_one(sql.REGISTRATION, {"instance_id": session.instance_id})
        if row is None or row[4] != session.revision:
            raise fenced()
        now: datetime = row[0]
        if row[5] and not capacity.drain:
            raise ApiError(ErrorCode.STATE_CONFLICT, "the instance is draining, and this cannot be undone")
        await tx.execute(
            sql.ANNOUNCE,
            {
                "the_instance_id": session.instance_id,
                "sequence": capacity.sequence,
                "capacity": capacity.capacity,
                "drain": capacity.drain,
                "session_until": _until(platform, now),
                "now": now,
            },
        )
        return now

    if capacity.capacity > session.capacity_max:
        raise ApiError(ErrorCode.INVALID_ARGUMENT, "body.capacity: must not exceed the capacity of the hello")
    if capacity.groups:
        if capacity.sequence != 1 or len(capacity.groups) != len(session.capabilities):
            rule = "must have a number for each capability of the hello, and needs the sequence 1"
            raise ApiError(ErrorCode.INVALID_ARGUMENT, f"body.groups: {rule}")
        session.groups = capacity.groups
    if capacity.description is not None:
        if capacity.sequence != 1:
            raise ApiError(ErrorCode.INVALID_ARGUMENT, "body.description: needs the sequence 1")
        session.kinds_by_name = queue_names.described(capacity.description.queue_names)
    if capacity.sequence == 1:
        _choose_backlog(platform, session)
    if capacity.description is not None:
        await descriptions.store(platform, session, capacity.description)
    now = await platform.write(work)
    return _welcome(
        session,
        now,
        _until(platform, now),
        capacity=capacity.capacity,
        drain=capacity.drain,
        sequence=capacity.sequence,
    )


def follow_pause(platform: Platform, session: Session, paused_names: str | None) -> None:
    """Let the session's next searches leave out the tasks of the queue names that are paused now."""
    if paused_names != session.paused_names:
        session.paused_names = paused_names
        _choose_backlog(platform, session)


def _choose_backlog(platform: Platform, session: Session) -> None:
    paused = queue_names.held_back(session.kinds_by_name, queue_names.paused_in(session.paused_names))
    session.backlog = _shared_backlog(platform, session, session.groups, paused)


def _shared_backlog(
    platform: Platform, worker: Hello | Session, groups: tuple[int, ...] = (), paused: frozenset[Kind] = frozenset()
) -> Backlog:
    """Return the backlog that the node has for all workers like this one."""
    backlog = Backlog(worker.capabilities, groups, paused)
    alike = frozenset(backlog.groups.items()), backlog.paused, worker.concurrency_keys
    return platform.backlogs[worker.queue_id].setdefault(alike, backlog)


def fenced() -> ApiError:
    """Return the error for a session that was replaced by a newer one."""
    return ApiError(ErrorCode.SESSION_FENCED, "a newer session of the instance has begun")


async def _first_or_next(
    platform: Platform, work: Callable[[Transaction], Awaitable[tuple[datetime, int, bool]]]
) -> tuple[datetime, int, bool]:
    try:
        return await platform.write(work)
    except _Raced:
        # Another first hello of this instance was committed, so this one begins the next session.
        return await platform.write(work)


async def _register(tx: Transaction, platform: Platform, caller: Caller, hello: Hello) -> datetime:
    """Create a new instance with its first session, and return the time of the database."""
    ((now,),) = await tx.fetch(sql.CLOCK)
    try:
        await tx.execute(
            sql.REGISTER,
            {
                "instance_id": hello.instance_id,
                "namespace_id": caller.namespace_id,
                "application_id": caller.application_id,
                "credential_id": caller.credential_id,
                "queue_id": hello.queue_id,
                "secret_sha256": hello.instance_secret.digest(),
                "registration_sha256": _digest(hello),
                "capacity_max": hello.capacity,
                "cancellation_notifications": hello.cancellation_notifications,
                "concurrency_keys": hello.concurrency_keys,
                "revision": 1,
                "session_until": _until(platform, now),
                "node": platform.node,
                "sequence": 0,
                "capacity": 0,
                "drain": False,
                "created_at": now,
                "updated_at": now,
            },
            report_duplicate=True,
        )
    except DuplicateKey:
        raise _Raced from None
    return cast("datetime", now)


def _digest(hello: Hello) -> str:
    """Return the SHA-256 of the values that a hello fixes, without the secret. The order of capabilities does not
    matter."""
    content: strict.Value = {
        "queue_id": hello.queue_id,
        "capacity": hello.capacity,
        "capabilities": [dict(capability.to_body()) for capability in sorted(hello.capabilities)],
        "cancellation_notifications": hello.cancellation_notifications,
        "concurrency_keys": hello.concurrency_keys,
    }
    return hashlib.sha256(strict.canonical(content)).hexdigest()


def _until(platform: Platform, now: datetime) -> datetime:
    return now + timedelta(seconds=platform.limits.session_s)


def _welcome(
    session: Session, now: datetime, until: datetime, *, capacity: int, drain: bool, sequence: int | None = None
) -> Welcome:
    return Welcome(
        instance_id=session.instance_id,
        queue_id=session.queue_id,
        revision=session.revision,
        session_until=until.replace(tzinfo=UTC),
        server_time=now.replace(tzinfo=UTC),
        capacity=capacity,
        drain=drain,
        sequence=sequence,
        retry_after=True,
        start_next=True,
        groups=True,
        description=True,
        may_wait=True,
        submit=True,
        version=VERSION,
    )
