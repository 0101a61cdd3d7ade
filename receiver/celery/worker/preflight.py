"""The checks before a worker with Celery tasks starts: Celery's version, and the result backends."""

from __future__ import annotations

import asyncio
from typing import Any, Final

import celery as celery_package
from kombu.exceptions import OperationalError

from orbit.runtime.exceptions import class_name
from orbit.runtime.logs import get_logger
from receiver.celery.control import peers
from receiver.celery.messages.encrypted import option_of
from receiver.celery.other_backends import plain_results
from receiver.celery.sending.refused import NotOffered
from receiver.encryption.keys import encrypts_all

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


def refuse_plain_results(celery: Any) -> None:
    """Raise InvalidConfiguration if an encrypted task stores its outcome. Call it if the backend is not ours."""
    if plain_results.are_accepted(celery):
        return
    if names := sorted(name for name, task in celery.tasks.items() if _stores_secret_outcome(task)):
        raise plain_results.refusal(names)


def _stores_secret_outcome(task: Any) -> bool:
    if task.name.startswith("celery."):  # Celery's own tasks cannot be given options
        return False
    is_encrypted = option if isinstance(option := option_of(task), bool) else encrypts_all()
    return is_encrypted and bool(not task.ignore_result or task.store_errors_even_if_ignored)


async def check_peers(celery: Any) -> None:
    """Warn of workers with another result backend.

    Each rolling deploy that changes the backend has them, and could never end if the new workers refused to start.
    After a cancellation, the query runs on in its thread.
    """
    if not celery.conf.worker_enable_remote_control:
        return
    try:
        others = await asyncio.to_thread(peers.find_with_other_backend, celery)
    except Exception as error:  # noqa: BLE001 - a serializer can raise anything, and no task depends on remote control
        reason = str(error) if isinstance(error, NotOffered | OperationalError) else class_name(error)
        _log.warning("other workers not asked", reason=reason, todo="see that all workers have this result backend")
        return
    if others:
        _log.warning(
            "workers have another result backend",
            workers=", ".join(others[:_MAX_WORKERS_NAMED]),
            effect="the tasks that they run stay PENDING in this backend, and a chord with such a member never ends",
            todo="finish the deploy, and send no chords until then",
        )
