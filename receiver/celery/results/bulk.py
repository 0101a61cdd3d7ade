"""Let our result backend read the states of a group's members in batches, instead of with one query for each.

Methods of Celery's `ResultSet`, such as `ready()`, ask the backend for each member's state in turn. `install` wraps
them, so that the backend knows which group is being read, and can prefetch its members. Celery's methods still decide
everything.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from contextvars import ContextVar
from functools import cache, cached_property, wraps
from typing import Any, Final

from celery import states
from celery.result import AsyncResult, ResultSet

from receiver.celery.sending import own_connection
from receiver.flows.records.results import rows as results
from receiver.flows.records.results.rows import stored_id
from receiver.outbox.connections import IS_READ_ONLY

_BATCH_SIZE: Final = 200
_PREFETCHER: Final[ContextVar[_Prefetcher | None]] = ContextVar("receiver_celery_read_ahead", default=None)


def read_in_batches(query: str, ids: Sequence[str], **parameters: object) -> Iterable[tuple[str, str]]:
    """Run a query of `receiver.flows.records.results.rows` for these ids, and yield each found id with its content."""
    # `own_connection` avoids a read-only server, whose rows may be stale. On such a server, this addition returns a row
    # of NULLs, which saves `fetch` a separate query to find out.
    query += f" UNION ALL SELECT NULL, NULL FROM DUAL WHERE {IS_READ_ONLY}"  # noqa: S608 - a constant
    for start in range(0, len(ids), _BATCH_SIZE):
        values = {"ids": tuple(ids[start : start + _BATCH_SIZE]), "part": results.TASK_PART, **parameters}
        for result_id, content in own_connection.fetch(query, values):
            yield result_id, content.decode()


def read_content(result_id: str) -> str | None:
    """Return the content of a task's row, or None if it has none."""
    if (prefetcher := _PREFETCHER.get()) is not None:
        prefetcher.prefetch_from(result_id)
        if result_id in prefetcher.contents:
            return prefetcher.contents.pop(result_id)
    return dict(read_in_batches(results.READ, [result_id])).get(result_id)


class _Prefetcher:
    """The contents that were read ahead during one call of a group's method. Each is used once.

    `only_ready` is for `join()`, which waits for one member after another. A state that is read ahead may be used much
    later there, so only final states are read ahead. `contents` has None for a member that was found to have no row.
    """

    def __init__(self, group: Any, *, only_ready: bool) -> None:
        self._group, self._only_ready = group, only_ready
        self.contents: dict[str, str | None] = {}

    @cached_property
    def _unread_ids(self) -> dict[str, None]:
        members = [member for member in self._group.results if isinstance(member, AsyncResult)]
        return dict.fromkeys(stored_id(member.id) for member in members)

    def prefetch_from(self, result_id: str) -> None:
        if result_id not in self._unread_ids:
            return
        ids = list(self._unread_ids)
        batch = ids[ids.index(result_id) :][:_BATCH_SIZE]
        if self._only_ready:
            self.contents.update(read_in_batches(results.READ_READY, batch, states=tuple(states.READY_STATES)))
        else:
            self.contents.update(dict.fromkeys(batch) | dict(read_in_batches(results.READ, batch)))
        for member_id in batch:
            del self._unread_ids[member_id]


@cache
def install() -> None:
    """Wrap the methods of `ResultSet` that ask for each member's state. This has no effect on other backends."""
    for name in ("ready", "waiting", "successful", "failed", "completed_count", "join"):
        setattr(ResultSet, name, _with_prefetching(getattr(ResultSet, name), only_ready=name == "join"))


def _with_prefetching(method: Callable[..., object], *, only_ready: bool) -> Callable[..., object]:
    @wraps(method)
    def call(group: Any, /, *args: object, **kwargs: object) -> object:
        token = _PREFETCHER.set(_Prefetcher(group, only_ready=only_ready))
        try:
            return method(group, *args, **kwargs)
        finally:
            _PREFETCHER.reset(token)

    return call
