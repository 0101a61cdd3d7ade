"""Finds the exceptions that a task has declared as its reasons to end an attempt. No I/O."""

from __future__ import annotations

import sys
from collections.abc import Iterable, Iterator
from typing import Any

from orbit.sdk.runner.handlers import WorkerFailure


def declared_reasons(errors: Iterable[BaseException | None]) -> Iterator[BaseException]:
    """Yield these exceptions and those that they stand for: by `raise from`, as a group, or as a request for a retry.

    `__context__` only counts for such a request, because anything can fail in an `except` block after an alternative
    has succeeded.
    """
    waiting: list[Any] = list(errors)
    seen: set[int] = set()
    while waiting:
        reason = waiting.pop()
        if not isinstance(reason, BaseException) or id(reason) in seen:
            continue
        seen.add(id(reason))
        yield reason
        waiting.append(reason.__cause__)
        if isinstance(reason, BaseExceptionGroup):
            waiting.extend(reason.exceptions)
        if _is_of_celery(reason, "Retry"):
            waiting.append(vars(reason).get("exc"))
        if reason.__cause__ is None and _asks_for_retry(reason):
            waiting.append(reason.__context__)


def _asks_for_retry(error: BaseException) -> bool:
    """Celery's `Retry` is not among these: `retry()` need not raise it, so that is noted when it sends its message."""
    if isinstance(error, WorkerFailure):
        return bool(error.retryable)
    if _is_of_celery(error, "Reject"):
        return bool(vars(error).get("requeue"))
    return _is_of_celery(error, "MaxRetriesExceededError")  # an operator can still grant the request


def _is_of_celery(error: BaseException, class_name: str) -> bool:
    return isinstance(error, getattr(sys.modules.get("celery.exceptions"), class_name, ()))
