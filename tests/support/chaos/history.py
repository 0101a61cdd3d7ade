"""What a run leaves behind: rows of both databases, and lines of the receivers' logs. The checker only needs these."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from typing import NamedTuple

from orbit.protocol.events.event import Event
from toxiproxy import Entry, MySQLProxy


class InboxRow(NamedTuple):
    """A row of the inbox."""

    event: str
    sha256: str
    applied: bool


class ViewRow(NamedTuple):
    """A row of the views."""

    task_version: int
    last_event_id: str
    state: str
    result: str | None
    applied_events: int


@dataclass(frozen=True)
class Snapshot:
    """The receiver's database at one moment, read in one transaction.

    `acknowledged` are the events that the platform had as acknowledged **before** this moment. `effects` is the counter
    that the user's function increments for each task, so an event that is applied twice is visible. `bookings` has
    the event id of each row that the handler in `shop` has added, or is None with another handler.
    """

    acknowledged: frozenset[str]
    inbox: Mapping[str, InboxRow]
    views: Mapping[str, ViewRow]
    effects: Mapping[str, int]
    bookings: Sequence[str] | None = None


class Told(NamedTuple):
    """One line of a receiver's log about an event: an outcome, or "commit unconfirmed"."""

    message: str
    event_id: str


class Call(NamedTuple):
    """One call of a task's function. `said` is its outcome, or None if the call was cut off.

    `process` has run it for `worker`. `alone` is false if something of an earlier attempt was still running.
    """

    key: str
    attempt_id: str
    said: str | None
    worker: int = 0
    process: int = 0
    alone: bool = True


class Cause(NamedTuple):
    """What a report says about the end of an attempt. A success has no code."""

    code: str | None
    exception: str | None = None
    line: str | None = None


class Attempt(NamedTuple):
    """A started attempt as the platform has it. `causes` are those of its reports, late ones included."""

    attempt_id: str
    outcome: str
    causes: frozenset[Cause]
    began_at: float
    ended_at: float
    limit_s: float | None = None
    instance_id: str = ""


class Hit(NamedTuple):
    """The workers that a fault can have disturbed, and when. Like those of an attempt, the times are `time.time()`."""

    workers: frozenset[int]
    began_at: float
    ended_at: float


class Children(NamedTuple):
    """What only a run with processes has. `survivors` has a sentence for each process that has outlived its worker.

    `killed_at` has the time of each worker's SIGKILL, by its process id.
    """

    attempts: Sequence[Attempt] = ()
    hits: Sequence[Hit] = ()
    survivors: Sequence[str] = ()
    killed_at: Mapping[int, float] = {}

    def was_hit(self, attempt: Attempt, call: Call | None) -> bool:
        """Whether a fault has reached the attempt's worker meanwhile. Without a call, it can be any worker."""
        return any(
            (call is None or call.worker in hit.workers)
            and hit.began_at <= attempt.ended_at
            and attempt.began_at <= hit.ended_at
            for hit in self.hits
        )

    def began_after_kill(self, attempt: Attempt, workers: Mapping[str, int]) -> bool:
        """Whether the attempt was started for a dead worker. `workers` has the process of each instance with a call.

        A worker's report or submission can also start a task, and its transaction goes on if the worker dies.
        """
        if attempt.instance_id in workers:
            candidates = {workers[attempt.instance_id]}
        else:
            candidates = self.killed_at.keys() - workers.values()
        return any(worker in candidates and at <= attempt.began_at for worker, at in self.killed_at.items())


class Orders(NamedTuple):
    """The numbers of the orders that are committed in the end, and of those that a restore has taken back.

    `tasks` has the key of each of the platform's tasks that belongs to an order, by its id.
    """

    committed: frozenset[int] = frozenset()
    taken_back: frozenset[int] = frozenset()
    tasks: Mapping[str, str] = {}


@dataclass(frozen=True)
class History:
    """One run. `sent` has the text of each event that the platform has for the subscription.

    `snapshots` are in the order of their times. The last one was taken when everything had come to rest. `ended` has
    the version and the state of each task that has ended, and `accepted` the tasks that the platform has accepted.
    `connections` has what the proxies saw of each connection between a receiver and its MySQL.
    `taken_back` says how often a fault has removed an event from the receivers' database.
    """

    sent: Mapping[str, str]
    snapshots: Sequence[Snapshot]
    told: Sequence[Told] = ()
    ended: Mapping[str, tuple[int, str]] = field(default_factory=dict)
    accepted: frozenset[str] = frozenset()
    connections: Sequence[Sequence[Entry]] = ()
    taken_back: Mapping[str, int] = field(default_factory=dict)
    orders: Orders = field(default_factory=Orders)
    calls: Sequence[Call] = ()
    children: Children | None = None
    _parsed: dict[str, Event] = field(default_factory=dict, repr=False)

    @property
    def final(self) -> Snapshot:
        """The last snapshot."""
        return self.snapshots[-1]

    def event(self, text: str) -> Event:
        """Parse the text of an event, once."""
        found = self._parsed.get(text)
        if found is None:
            found = self._parsed[text] = Event.parse(text.encode())
        return found

    def attempts(self) -> list[tuple[Attempt, Call | None, bool]]:
        """Each started attempt of a run with processes, its call, and whether a fault has hit its worker."""
        if (children := self.children) is None:
            return []
        calls = {call.attempt_id: call for call in self.calls}
        pairs = [(attempt, calls.get(attempt.attempt_id)) for attempt in children.attempts]
        workers = {attempt.instance_id: call.worker for attempt, call in pairs if call is not None}
        return [
            (attempt, call, children.was_hit(attempt, call) or children.began_after_kill(attempt, workers))
            for attempt, call in pairs
        ]

    def in_doubt(self) -> set[str]:
        """The events for which some COMMIT got no answer."""
        return {line.event_id for line in self.told if line.message == UNCONFIRMED}


UNCONFIRMED = "commit unconfirmed"


def connections_of(proxy: MySQLProxy) -> list[list[Entry]]:
    """The entries of a proxy's journal, by connection."""
    found: dict[int, list[Entry]] = {}
    for entry in proxy.journal:
        found.setdefault(entry.connection, []).append(entry)
    return list(found.values())
