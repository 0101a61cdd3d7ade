"""Choose the transaction in which a worker gets tasks. `claim_step` assigns them.

A busy worker's claim joins the batch of its other commands. A claim that is alone first searches without a transaction,
so that idle workers only cause reads, unless they reserve a concurrency key.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace
from typing import TYPE_CHECKING

from orbit.mysql.errors import CommitUnconfirmed
from orbit.runtime.logs import get_logger
from orbit.server.records.instances import LOCK
from orbit.server.records.ledger import Ledger
from orbit.server.services.workers import claim_step, instances, permits, ruling, search
from orbit.server.services.workers.assignments import Claimed, NextClaim
from orbit.server.services.workers.worker_state import state_of

if TYPE_CHECKING:
    from orbit.mysql.transaction import Transaction
    from orbit.server.platform import Platform
    from orbit.server.services.workers.session import Session
    from orbit.server.services.workers.worker_state import WorkerState

_log = get_logger(__name__)


async def claim(platform: Platform, session: Session, known: Callable[[], WorkerState]) -> Claimed:
    """Assign tasks to a session. `known` only chooses the transaction; the state is read again under the lock.

    Raises ApiError SESSION_FENCED and the errors of `LanePool.run`, except CommitUnconfirmed. After an unconfirmed
    COMMIT or a cancellation, there may be attempts that the worker does not know about. `WorkerState.unstarted` has
    their ids, and `assignments.again` creates their assignments.
    """
    try:
        claimed = await _assign(platform, session, known)
        has_reserved = await permits.reserve(platform, session, claimed.held)
    except CommitUnconfirmed as error:
        _log.warning("claim unconfirmed", errno=error.errno, connection=error.connection_id, reason=str(error))
        return Claimed(then=NextClaim.SOON, unconfirmed=True)
    if has_reserved and claimed.then is NextClaim.LATER:
        # After a short task, the key is free long before the poller would notice that another node has ended it.
        return replace(claimed, then=NextClaim.SOON)
    return claimed


async def _assign(platform: Platform, session: Session, known: Callable[[], WorkerState]) -> Claimed:
    if known().limited:
        return await _alone(platform, session, known())
    claimed = await platform.commits.run(
        ruling.rule,
        ruling.Scope(session.queue_id, platform.limits),
        ruling.ClaimRequest(platform, session),
        keys=((session.instance_id, "claim"),),
        budget_s=platform.limits.transaction_s,
        alone=lambda *_: _alone(platform, session, known()),
    )
    assert isinstance(claimed, Claimed), "the verdict for a claim"
    return claimed


async def _alone(platform: Platform, session: Session, known: WorkerState) -> Claimed:
    if known.room == 0:  # it has counted on the commands of a batch
        return Claimed(full=True)
    batch = platform.limits.claim_batch
    found = await search.look(platform, session, 2 * batch, min(known.room, batch))
    if not found.task_ids:
        return Claimed(then=NextClaim.LATER if found.whole else NextClaim.SOON, held=found.held)

    async def work(tx: Transaction) -> Claimed:
        lock = LOCK, {"instance_ids": [session.instance_id]}
        ledger, (locked,) = await Ledger.open_with(tx, platform.wake, session.queue_id, then=[lock])
        state = state_of(platform, session, locked.rows)
        if state is None:
            raise instances.fenced()
        if found.paused != session.backlog.paused:
            return Claimed(then=NextClaim.AT_ONCE)
        (claimed,) = await claim_step.assign(platform, tx, ledger, [claim_step.Claim(session, state, found)])
        return claimed

    return await platform.write(work)
