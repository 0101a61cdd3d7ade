"""The checks before a worker with Celery tasks starts: Celery's version, and whether other workers are compatible."""

from __future__ import annotations

import asyncio
from typing import Any, Final

import celery as celery_package
from kombu.exceptions import OperationalError

from orbit.runtime.exceptions import class_name
from orbit.runtime.logs import get_logger
from receiver.celery.control import peers
from receiver.celery.sending.refused import NotOffered
from receiver.core.records.schema import receiver_joins, receiver_members, receiver_outbox, receiver_results
from receiver.core.setup import StartRefused

TABLES: Final = (receiver_outbox, receiver_results, receiver_joins, receiver_members)
_MAX_WORKERS_NAMED: Final = 10
NEWEST_TESTED: Final = (5, 7)
"""The package has no upper bound for Celery, so that it never holds back a security update. But it uses private names
of Celery and kombu, which can change with each new series."""

_log: Final = get_logger(__name__)


def warn_if_untested() -> None:
    if celery_package.VERSION[:2] > NEWEST_TESTED:
        tested = ".".join(map(str, NEWEST_TESTED))
        todo = f"upgrade result-inbox, or install 'celery=={tested}.*'"
        _log.warning("untested version of Celery", version=celery_package.__version__, newest_tested=tested, todo=todo)


async def check_peers(celery: Any) -> None:
    """Ask the other workers for their release and result backend.

    Raise StartRefused if one has release 0.6.0. Such a worker would acknowledge the event of a task that has ended
    without a worker's result, as by an operator's decision, and would not tell our result backend.

    Workers with another backend only cause a warning. Each rolling deploy that changes the backend has them, and could
    never end if the new workers refused to start. After a cancellation, the query runs on in its thread.
    """
    if not celery.conf.worker_enable_remote_control:
        return
    try:
        incompatible = await asyncio.to_thread(peers.find_incompatible_workers, celery)
    except Exception as error:  # noqa: BLE001 - a serializer can raise anything, and no task depends on remote control
        reason = str(error) if isinstance(error, NotOffered | OperationalError) else class_name(error)
        _log.warning("other workers not asked", reason=reason, todo="see that all workers have this result backend")
        return
    if incompatible.old:
        old_workers = ", ".join(incompatible.old[:_MAX_WORKERS_NAMED])
        raise StartRefused(
            f"workers of 0.6.0 still run this application's tasks ({old_workers}). They cannot use"
            " the result backend receiver.celery:Backend, so chords would never end, and a person's decision would not"
            " reach Celery. Stop them first, or deploy this release with your earlier result backend, and change that"
            " in a second deploy. If senders already have this backend, the chords that those workers take meanwhile"
            " never end, so stop them now"
        )
    if incompatible.with_other_backend:
        _log.warning(
            "workers have another result backend",
            workers=", ".join(incompatible.with_other_backend[:_MAX_WORKERS_NAMED]),
            effect="the tasks that they run stay PENDING in this backend, and a chord with such a member never ends",
            todo="finish the deploy, and send no chords until then",
        )
