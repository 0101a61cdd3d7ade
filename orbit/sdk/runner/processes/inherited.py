"""What a fork of the worker cannot use as it is: connections, and logging that needs a thread."""

from __future__ import annotations

import gc
import os
import socket
import stat
import sys
from contextlib import suppress
from logging.handlers import QueueHandler, QueueListener
from queue import Queue, SimpleQueue
from typing import Any

from orbit.runtime.process.pairs import PRIVATE
from orbit.runtime.records import all_handlers


def disconnect(keep: int) -> None:
    """Cut this process off from each connection that the application has opened so far, without a word to its peer.

    Two processes on one connection would read each other's answers. Libraries now find a connection that was closed,
    as after a long pause. The pools of Django and SQLAlchemy forget theirs, because they would fail a task first. Only
    the descriptor `keep` and those of the logs stay. The application's socket pairs are no connections: like pipes,
    they wake an event loop or lead to a thread of the worker, and nothing could open them again.
    """
    kept = {_identity(number) for number in (0, 1, 2, keep, *_of_logs())}
    private = {private_file.fileno() for private_file in PRIVATE}
    closed, peer = socket.socketpair()
    peer.close()
    with closed:
        for descriptor in map(int, os.listdir("/dev/fd")):  # noqa: PTH208 - only the names are needed
            if _identity(descriptor) not in kept and (descriptor in private or _is_connection(descriptor)):
                # The number stays in use, so that its owner cannot write into a file that is opened later.
                os.dup2(closed.fileno(), descriptor, inheritable=False)
    with suppress(Exception):  # Django is not used, or has no settings
        sys.modules["django.db"].connections.close_all()
    if (sqlalchemy := sys.modules.get("sqlalchemy.engine")) is not None:
        for engine in instances(sqlalchemy.Engine):
            if engine.dialect.name != "sqlite":  # it has no socket, and its database may be in memory
                engine.dispose(close=False)


def unqueue_logs() -> None:
    """Let each QueueHandler call its listener directly. A fork lacks the listener's thread, so nothing would arrive."""
    queued = [
        candidate
        for candidate in all_handlers()
        if isinstance(candidate, QueueHandler) and isinstance(candidate.queue, Queue | SimpleQueue)
    ]
    for listener in instances(QueueListener) if queued else ():
        for handler in queued:
            if handler.queue is listener.queue:
                vars(handler)["enqueue"] = listener.handle


def tell_multiprocessing() -> None:
    """Let its queues and the proxies of its managers renew their threads and connections, as in Celery's children."""
    if (util := sys.modules.get("multiprocessing.util")) is not None:
        util._run_after_forkers()  # noqa: SLF001 - it only does so by itself in its own forks


def instances(kind: type) -> list[Any]:
    """Return all objects of a class whose library keeps no list of them."""
    gc.unfreeze()
    return [instance for instance in gc.get_objects() if issubclass(type(instance), kind)]


def _of_logs() -> list[int]:
    """Return the sockets of syslog and the like. Nobody answers on them, so processes can share them."""
    found = [getattr(handler, name, None) for handler in all_handlers() for name in ("socket", "sock")]
    return [target.fileno() for target in found if isinstance(target, socket.socket)]


def _identity(descriptor: int) -> tuple[int, int] | None:
    """Return what all descriptors of one socket have in common, or None if this is no socket."""
    with suppress(OSError):
        if stat.S_ISSOCK((found := os.fstat(descriptor)).st_mode):
            return found.st_dev, found.st_ino
    return None


def _is_connection(descriptor: int) -> bool:
    if _identity(descriptor) is None:
        return False
    # With a default timeout, Python would make the socket non-blocking, for the worker too.
    timeout = socket.getdefaulttimeout()
    socket.setdefaulttimeout(None)
    try:
        probe = socket.socket(fileno=descriptor)
    except OSError:
        return False
    finally:
        socket.setdefaulttimeout(timeout)
    try:
        return probe.type == socket.SOCK_STREAM and not _is_pair(probe)
    finally:
        probe.detach()


def _is_pair(probe: socket.socket) -> bool:
    """Only in a pair has neither end an address."""
    with suppress(OSError):  # it is not connected
        return not probe.getsockname() and not probe.getpeername()
    return False
