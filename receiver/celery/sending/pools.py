"""Patch kombu's pools of producers and connections, so that they grow for our transport instead of blocking.

A limit could cause a deadlock. A sender holds a producer while it waits for SQLAlchemy's pool, for a row's lock or for
the event loop, and whoever has that may need a producer next. Our producers have no socket, so the limit protects
nothing.

The setting `broker_pool_limit` cannot replace this patch. It would also lift the limit for the real brokers of this
process, and make a new channel for each task.
"""

from __future__ import annotations

from functools import wraps
from typing import Any, Final

from kombu.connection import ConnectionPool
from kombu.pools import ProducerPool
from kombu.resource import Resource

_original_acquire: Final = Resource.acquire


def grow_on_demand() -> None:
    Resource.acquire = _acquire_or_grow


@wraps(_original_acquire)
def _acquire_or_grow(pool: Any, *arguments: Any, **options: Any) -> Any:
    if not _is_pool_of_our_transport(pool):
        return _original_acquire(pool, *arguments, **options)
    while True:  # another thread can take the new one first
        try:
            return _original_acquire(pool, block=False)
        except pool.LimitExceeded:
            pool.release(pool.prepare(pool.new()))  # releasing a new producer or connection adds it to the pool


def _is_pool_of_our_transport(pool: Any) -> bool:
    if isinstance(pool, ProducerPool):
        pool = pool.connections
    return isinstance(pool, ConnectionPool) and "receiver.celery" in str(pool.connection.transport_cls)
