"""Drop a retry that a hook asks for in an announcement, when its task's failure is final.

The failed run stays listed for an operator to retry. If the hook's retry did the work as well, it would be done twice.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from contextvars import ContextVar
from typing import Any, Final

from orbit.runtime.logs import get_logger

_FAILED_REQUEST: Final[ContextVar[Mapping[str, Any] | None]] = ContextVar("receiver_celery_failed", default=None)

_log: Final = get_logger(__name__)


@contextmanager
def dropping(request: Mapping[str, Any]) -> Iterator[None]:
    """Send no retry of this request in the block."""
    token = _FAILED_REQUEST.set(request)
    try:
        yield
    finally:
        _FAILED_REQUEST.reset(token)


def is_late(headers: Mapping[str, Any]) -> bool:
    """Whether a new message with these headers is such a retry."""
    request = _FAILED_REQUEST.get()
    if request is None or headers["id"] != request["id"]:
        return False
    return bool((headers.get("retries") or 0) > (request.get("retries") or 0))


def log_dropped() -> None:
    _log.error(
        "retry not sent",
        reason="a hook has called retry() after the task's failure was final",
        todo="call retry() in the task's function, or use autoretry_for",
    )
