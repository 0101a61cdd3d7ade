"""Store how a worker has described itself: its name with its instance, and its queue names with its queue."""

from __future__ import annotations

import json
from functools import partial
from typing import TYPE_CHECKING

from orbit.protocol.encrypted import key_id_in
from orbit.server.decide import queue_names
from orbit.server.records import instances as sql
from orbit.server.records import queues as queue_sql

if TYPE_CHECKING:
    from orbit.mysql.transaction import Transaction
    from orbit.protocol.worker.frames import Description
    from orbit.server.platform import Platform
    from orbit.server.services.workers.session import Session


async def store(platform: Platform, session: Session, description: Description) -> None:
    """Store an instance's first description.

    A later one is ignored, so that a worker of the last deploy that connects again does not overrule a newer one.
    Raises the errors of `LanePool.run`. Safe to repeat and to cancel.
    """
    instance, budget_s = {"instance_id": session.instance_id}, platform.limits.transaction_s
    if await platform.pool.read(lambda tx: tx.fetch_one(sql.NAME, instance), budget_s=budget_s) == (None,):
        await platform.pool.run_again(partial(_write, session, description), budget_s=budget_s)


async def _write(session: Session, description: Description, tx: Transaction) -> None:
    """The queue comes first, because a claim also locks it before the instance."""
    if session.kinds_by_name:
        await _merge_queue_names(tx, session)
    own = set(session.capabilities)
    served = sorted({queue.name for queue in description.queue_names if own.intersection(queue.capabilities)})
    key_ids = sorted({key_id for capability in own if (key_id := key_id_in(capability.handler_version))})
    await tx.execute(
        sql.DESCRIBE,
        {
            "the_instance_id": session.instance_id,
            "name": description.name,
            "host": description.host,
            "pid": description.pid,
            "queue_names": json.dumps(served),
            "key_ids": json.dumps(key_ids),
        },
    )


async def _merge_queue_names(tx: Transaction, session: Session) -> None:
    """The queue's lock stops all of its tasks for a moment, so it is only taken for a change."""
    queue = {"queue_id": session.queue_id}
    ((stored,),) = await tx.fetch(queue_sql.KINDS_BY_NAME, queue)
    if queue_names.merged(stored, session.kinds_by_name) == stored:
        return
    await tx.fetch_one(queue_sql.LOCK, queue)
    ((stored,),) = await tx.fetch(queue_sql.KINDS_BY_NAME, queue)
    merged = queue_names.merged(stored, session.kinds_by_name)
    await tx.execute(queue_sql.SET_KINDS_BY_NAME, {"id": session.queue_id, "kinds_by_name": merged})
