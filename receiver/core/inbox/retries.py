"""Decides which results a manual retry has outdated, so that the handler does not get them. No I/O.

A manual retry is a new task, so versions do not order its results against those of the task that it repeats. But they
are about the same work, and a handler usually writes them to the same row. A task and all its retries are a *family*.

The results of a family have a *rank*: a success is above every failure, and otherwise the later one is higher. Here, a
*failure* is any result but a success. It is *outdated* if a higher result of another task of the family is stored. A
success never is, because it reports work that was done. So the handler's last call has the same state in whichever
order the results arrive, and no result waits for another that may take hours.

`receiver.core.records.families` keeps the highest result of each family.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, NamedTuple, Self

if TYPE_CHECKING:
    from collections.abc import Iterable

    from orbit.protocol.events.event import Event


class Standing(NamedTuple):
    """A result, as its family's row has it. The texts of these results sort by their ranks."""

    is_success: bool
    occurred_at: str
    is_retry: bool
    task_id: str
    event_id: str

    @classmethod
    def of(cls, event: Event) -> Self:
        occurred_at = event.occurred_at.replace(tzinfo=None).isoformat(timespec="microseconds")
        return cls(event.state == "SUCCEEDED", occurred_at, event.retry_of is not None, event.task_id, event.event_id)

    @classmethod
    def parse(cls, text: str) -> Self:
        is_success, occurred_at, is_retry, task_id, event_id = text.split()
        return cls(is_success == "1", occurred_at, is_retry == "1", task_id, event_id)

    @property
    def text(self) -> str:
        return f"{self.is_success:d} {self.occurred_at} {self.is_retry:d} {self.task_id} {self.event_id}"

    @property
    def rank(self) -> tuple[bool, str, bool]:
        return self.is_success, self.occurred_at, self.is_retry


def family_of(event: Event) -> str:
    """Return the id of the first task of the event's family."""
    return event.first_task_id or event.retry_of or event.task_id


def may_have_relatives(event: Event) -> bool:
    """Whether another task of the event's family can have a result, now or later.

    Only the usual case cannot: a task that is no retry, and that a worker has ended with a success. A success without
    an attempt is an operator's verdict on a review, and that task may have been retried before.
    """
    return event.state != "SUCCEEDED" or event.retry_of is not None or event.attempt_id is None


def is_outdated(event: Event, relatives: Iterable[Standing]) -> bool:
    """Whether one of these results of the event's family outdates it. Versions order the failures of one task."""
    own = Standing.of(event)
    higher = (other for other in relatives if other.rank > own.rank)
    return not own.is_success and any(other.is_success or other.task_id != own.task_id for other in higher)
