"""Translate the exception of a Celery task with `exactly_once=True` into what the receiver should do next.

A body's exception rolls the transaction back. `Retrying` then has the same result delivered again later, and `GivingUp`
fails the task. Any other exception counts as a bug, and its result waits until a fix is deployed. Only `Ignore` is no
error, and lets the transaction commit.
"""

from __future__ import annotations

import traceback
from datetime import UTC, datetime
from typing import Any, Final

from celery import Task
from celery.exceptions import Ignore, Reject, Retry
from celery.utils.time import maybe_make_aware

from receiver.celery.failures import REQUEUE_PAUSE_S, failure_outcome
from receiver.celery.messages import encrypted
from receiver.core.handler.guard import NotAllowed
from receiver.core.inbox.attempts import GivingUp, Retrying

_CHANGED_ARGUMENTS_MESSAGE: Final = (
    "with exactly_once, a retry is the same result delivered again, so it cannot have other arguments; send a new task"
)


def translate_exception(error: Exception, task: Any, *, delivered: bool) -> Exception:
    """Return the exception to raise to the receiver. Call this while the task still has its request.

    `delivered` is False if the body runs outside of a normal delivery, as when `receiver replay` fetches old results.
    Only a delivery counts attempts, so the result is then neither retried nor given up.
    """
    if isinstance(error, Reject) and error.requeue and delivered:
        return Retrying(error, REQUEUE_PAUSE_S)
    if not isinstance(error, Retry):
        if not (delivered and _is_final(error, task)):
            return error
        outcome = failure_outcome(error)
        return GivingUp(error, encrypted.encrypt_outcome(outcome) if encrypted.is_encrypted_run() else outcome)
    # NotAllowed makes a retry with other arguments count as a bug.
    if error.sig is not None and not _has_arguments_of(error.sig, task.request):
        return NotAllowed(_CHANGED_ARGUMENTS_MESSAGE)
    reason = error.exc if isinstance(error.exc, Exception) else error
    return Retrying(reason, _delay_s(error.when, task)) if delivered else reason


def _has_arguments_of(signature: Any, request: Any) -> bool:
    return (tuple(signature.args), signature.kwargs) == (tuple(request.args), request.kwargs)


def _delay_s(when: float | datetime | None, task: Any) -> float:
    if isinstance(when, datetime):
        return float((maybe_make_aware(when, task.app.timezone) - datetime.now(UTC)).total_seconds())
    return float(when or 0)


def _is_final(error: Exception, task: Any) -> bool:
    # When no retries are left, `Task.retry` raises the body's own exception, so only the traceback tells. The name is
    # compared because it also raises for another task that the body has called as a function.
    from_retry = any(
        frame.f_code is Task.retry.__code__ and frame.f_locals["self"].name == task.name
        for frame, _ in traceback.walk_tb(error.__traceback__)
    )
    if isinstance(error, Ignore):
        return False
    if isinstance(error, Reject):
        # `Task.retry` raises Reject too if it cannot send the retry. That is not the task's decision to fail.
        return not (error.requeue or from_retry)
    return from_retry or isinstance(error, (*task.throws, *getattr(task, "dont_autoretry_for", ())))
