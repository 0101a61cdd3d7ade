"""Give what a task prints to the logger `celery.redirected`, as `worker_redirect_stdouts` asks.

Celery replaces both streams for the whole process. Here, only a task's own text is redirected, so the worker's lines
and its closing line go where they always go, and the streams keep their `buffer` and `fileno`.
"""

from __future__ import annotations

import inspect
import logging
import os
import sys
from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from typing import Any, Final, TextIO

from celery import current_task
from celery.utils.log import LoggingProxy, get_logger

_HANDLING: Final = logging.Logger.handle.__code__


@contextmanager
def redirected(conf: Any) -> Iterator[None]:
    """Redirect `sys.stdout` and `sys.stderr` in this context, unless the setting is off."""
    if not conf.worker_redirect_stdouts:
        yield
        return
    proxy = LoggingProxy(get_logger("celery.redirected"), conf.worker_redirect_stdouts_level)
    # The setting is on by default. Unless the application has chosen it, nothing may vanish: a program may be reading
    # stdout, and the log's level may be too high. But a terminal or a journal that has both streams needs no copy.
    is_chosen = any(name.lower().endswith("redirect_stdouts") for name in conf.without_defaults())
    keeps_stderr = not is_chosen and not proxy.logger.isEnabledFor(proxy.loglevel)
    keeps_stdout = keeps_stderr or (not is_chosen and not _streams_are_one_file())
    with _replaced("stdout", proxy, keeps=keeps_stdout), _replaced("stderr", proxy, keeps=keeps_stderr):
        yield


def _streams_are_one_file() -> bool:
    try:
        return os.path.sameopenfile(1, 2)
    except OSError:  # one is closed
        return False


@contextmanager
def _replaced(name: str, proxy: Any, *, keeps: bool) -> Iterator[None]:
    stream = getattr(sys, name)
    if stream is None or isinstance(stream, LoggingProxy):  # it is closed, or the application has redirected it
        yield
        return
    setattr(sys, name, _Stream(stream, proxy, keeps=keeps))
    try:
        yield
    finally:
        setattr(sys, name, stream)


class _Stream:
    """Stands for a standard stream. If it `keeps` a task's text, that goes both to the stream and to the log."""

    def __init__(self, stream: TextIO, proxy: Any, *, keeps: bool) -> None:
        self._stream, self._proxy, self._keeps = stream, proxy, keeps

    def __getattr__(self, name: str) -> Any:
        return getattr(self._stream, name)

    def write(self, text: str) -> int:
        # click writes bytes to learn from the error that this is a stream of text.
        if not (_is_from_task() and isinstance(text, str)):
            return self._stream.write(text)
        if self._keeps:
            self._stream.write(text)
        self._proxy.write(text)
        return len(text)

    def writelines(self, lines: Iterable[str]) -> None:
        for line in lines:
            self.write(line)

    def isatty(self) -> bool:
        """Say no to a task, so that it puts no colours and no progress bars into the log."""
        return not _is_from_task() and self._stream.isatty()


def _is_from_task() -> bool:
    """What a log handler writes is a record already. It would be logged twice, or without end."""
    if not current_task:
        return False
    frame = inspect.currentframe()
    while frame is not None and frame.f_code is not _HANDLING:
        frame = frame.f_back
    return frame is None
