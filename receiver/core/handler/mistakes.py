"""Mistakes of the user's handler that are only reported, while its event is still stored.

Most are writes that do not commit together with the event, and are noticed too late to fail it.
"""

from __future__ import annotations

import asyncio
from enum import StrEnum
from typing import TYPE_CHECKING, Final, NamedTuple

from orbit.runtime.logs import get_logger

if TYPE_CHECKING:
    from orbit.protocol.events.event import Event

ACCEPT_VARIABLE: Final = "RECEIVER_ACCEPT_OUTSIDE_WRITES"
JOIN: Final = "`with transaction.join(Session)`"
JOIN_INSTEAD: Final = f"For code that commits or rolls back by itself, use {JOIN}"
"""The way out that messages name, for code that needs a session of the application's own."""

_log: Final = get_logger("receiver.handler.mistakes")  # users' filters know this name


class MistakeKind(StrEnum):
    """The kinds of mistake. The values are stored in `receiver_state`, so they must not change."""

    OUTSIDE_WRITE = "outside_write"
    UNWRITTEN_CHANGE = "unwritten_change"  # only in rows from before 0.14.0; it fails the event instead
    LATE_WRITE = "late_write"
    LATE_TASK = "late_task"
    SAME_HANDLER = "same_handler"  # only in rows from before 0.14.0; the start is refused instead
    LEFT_OUT = "left_out"  # the receiver has run without the handler


ACCEPTABLE_KINDS: Final = frozenset({MistakeKind.OUTSIDE_WRITE, MistakeKind.UNWRITTEN_CHANGE})
"""The kinds that `ACCEPT_VARIABLE` switches off."""

_TEXTS: Final = {
    MistakeKind.OUTSIDE_WRITE: (
        "Your handler writes through another connection",
        (
            "These rows do not commit with the result, so they can be doubled or lost. Write them through"
            f" `transaction`, or through your own session inside {JOIN}, and join every thread before you return. If"
            f" it is intended, set {ACCEPT_VARIABLE}=1."
        ),
    ),
    MistakeKind.UNWRITTEN_CHANGE: (
        "Your handler leaves unwritten changes in a session of your own",
        (
            f"The result is stored without them. Use that session inside {JOIN}, and commit it. If you mean to discard"
            " them, call the session's rollback()."
        ),
    ),
    MistakeKind.LATE_WRITE: (
        "Your handler used its transaction after it had returned,",
        "The result is stored without this write. Await every task, and join every thread, before you return.",
    ),
    MistakeKind.LATE_TASK: (
        "Your handler calls outbox.submit after its COMMIT,",
        "The result is stored without this task. Call outbox.submit in the handler itself, and not in on_commit.",
    ),
    MistakeKind.SAME_HANDLER: (
        "A receiver with another name, on the same queue and database, also uses your handler",
        (
            "Each name gets every result, so the handler writes its rows twice. Instances of one receiver need the same"
            " RECEIVER_NAME, and a receiver for another purpose needs its own RECEIVER_HANDLER. If you meant to rename"
            " the receiver, results still wait for its old name: set ORBIT_SUBSCRIPTION_ID to that name's subscription"
            " for good, and run `receiver bind` with the new name."
        ),
    ),
    MistakeKind.LEFT_OUT: (
        "After `receiver bind`, the receiver has run for a while without your handler",
        (
            "Results of that time are stored without your rows. To add these, run `receiver reprocess --idempotent`"
            " with a function that skips the rows that exist."
        ),
    ),
}


class Mistake(NamedTuple):
    """A kind of mistake and its place: a `file:number` in the user's code, or the name of the handler."""

    kind: MistakeKind
    line: str

    @property
    def title(self) -> str:
        title, _ = _TEXTS[self.kind]
        return f"{title} at {self.line}"

    @property
    def advice(self) -> str:
        _, advice = _TEXTS[self.kind]
        return advice


class Mistakes:
    """Collects the mistakes of one process. It needs no bound, because each kind is kept only once for each line.

    `count` includes repeated mistakes.
    """

    def __init__(self, *, accept_outside_writes: bool = False) -> None:
        self.accept_outside_writes = accept_outside_writes
        self.count = 0
        self._logged: set[Mistake] = set()
        self._unreported: dict[Mistake, str] = {}
        self._has_news: asyncio.Event | None = None

    def note(self, mistake: Mistake, event: Event) -> None:
        """Count a mistake, and log it the first time. Call this on the event loop."""
        self.count += 1
        self._unreported[mistake] = event.event_id
        if mistake not in self._logged:
            self._logged.add(mistake)
            _log.error("handler mistake", reason=mistake.title, todo=mistake.advice, event_id=event.event_id)
        if self._has_news is not None:
            self._has_news.set()

    def take(self) -> dict[Mistake, str]:
        """Return the mistakes since the last `take`, each with the id of the last event in which it was made."""
        new, self._unreported = self._unreported, {}
        return new

    async def wait(self) -> None:
        """Wait until `take` has a mistake to return. Only one task may wait at a time. Safe to cancel."""
        while not self._unreported:
            self._has_news = asyncio.Event()
            await self._has_news.wait()
