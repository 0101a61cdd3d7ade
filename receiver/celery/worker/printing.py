"""Redirect what a Celery task prints to the logger `celery.redirected`, as `worker_redirect_stdouts` asks.

Celery replaces both streams for the whole process. Here, only a task's own text is redirected. So the worker's own
output goes where it always goes, and the streams keep their `buffer` and `fileno`.
"""

from __future__ import annotations

import inspect
import logging
import sys
from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from typing import Any, Final, TextIO

from celery import current_task
from celery.utils.log import LoggingProxy, get_logger

_LOGGER_HANDLE_CODE: Final = logging.Logger.handle.__code__


@contextmanager
def redirected(conf: Any) -> Iterator[None]:
    logger = get_logger("celery.redirected")
    is_set = any("redirect_stdouts" in name.lower() for name in conf.without_defaults())
    has_handler = any(not isinstance(handler, logging.NullHandler) for handler in logger.handlers)
    # `worker_redirect_stdouts` is true by default, but another program may be reading what tasks print on stdout. So
    # only redirect if the application has set one of these settings itself, or has given the logger a handler.
    if not (conf.worker_redirect_stdouts and (is_set or has_handler)):
        yield
        return
    proxy = LoggingProxy(logger, conf.worker_redirect_stdouts_level)
    with _replacing_stream("stdout", proxy), _replacing_stream("stderr", proxy):
        yield


@contextmanager
def _replacing_stream(name: str, proxy: Any) -> Iterator[None]:
    stream = getattr(sys, name)
    if stream is None or isinstance(stream, LoggingProxy):  # it is closed, or the application has redirected it
        yield
        return
    setattr(sys, name, _RedirectingStream(stream, proxy))
    try:
        yield
    finally:
        setattr(sys, name, stream)


class _RedirectingStream:
    def __init__(self, stream: TextIO, proxy: Any) -> None:
        self._stream, self._proxy = stream, proxy

    def __getattr__(self, name: str) -> Any:
        return getattr(self._stream, name)

    def write(self, text: str) -> int:
        # Bytes always go to the real stream, which refuses them. click relies on that error to detect a text stream.
        if not (_is_from_task() and isinstance(text, str)):
            return self._stream.write(text)
        self._proxy.write(text)
        return len(text)

    def writelines(self, lines: Iterable[str]) -> None:
        for line in lines:
            self.write(line)

    def isatty(self) -> bool:
        """Return False to a task, so that it puts no colours and no progress bars into the log."""
        return not _is_from_task() and self._stream.isatty()


def _is_from_task() -> bool:
    """Whether a task is writing, other than through a log handler.

    What a handler writes is a log record already. It would be logged twice, or without end.
    """
    if not current_task:
        return False
    frame = inspect.currentframe()
    while frame is not None and frame.f_code is not _LOGGER_HANDLE_CODE:
        frame = frame.f_back
    return frame is None
