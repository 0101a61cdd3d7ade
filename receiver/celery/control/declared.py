"""The result of kombu's `queue_declare`, which only counts the queue's tasks if somebody reads `message_count`.

Celery declares a queue before it publishes, with the same call as an application that wants the number. Sending a task
must not pay for a count, nor fail because of one.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from functools import cached_property
from typing import Any, Self

from kombu.transport.virtual.base import queue_declare_ok_t


class Declared(queue_declare_ok_t):  # type: ignore[misc]  # - kombu ships no types
    """kombu's tuple `(queue, message_count, consumer_count)` with a lazy count. As with Redis, the last is always 0."""

    _count: Callable[[str], int]

    def __new__(cls, queue: str, count: Callable[[str], int]) -> Self:
        """Whatever needs the number raises the errors of `count`."""
        declared: Self = super().__new__(cls, queue, None, 0)
        declared._count = count
        return declared

    @cached_property
    def message_count(self) -> int:
        return self._count(self.queue)

    def _as_plain_tuple(self) -> Any:
        return queue_declare_ok_t(self.queue, self.message_count, self.consumer_count)

    def __getitem__(self, index: int | slice) -> Any:
        return self.queue if index == 0 else self._as_plain_tuple()[index]

    def __iter__(self) -> Iterator[Any]:
        return iter(self._as_plain_tuple())

    def __eq__(self, other: object) -> bool:
        return bool(self._as_plain_tuple() == other)

    def __ne__(self, other: object) -> bool:
        return not self == other

    def __hash__(self) -> int:
        return hash(self._as_plain_tuple())

    def __reduce__(self) -> tuple[Any, ...]:
        return queue_declare_ok_t, tuple(self)

    def __repr__(self) -> str:
        return f"Declared(queue={self.queue!r})"  # a log line or a debugger must cause no query
