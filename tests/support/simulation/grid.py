"""Days without any fault, and bounds on the work that the queue may waste in them.

The bounds are what a user may expect, so none is taken from the product's constants.
"""

from dataclasses import dataclass
from enum import StrEnum, auto
from itertools import product
from typing import NamedTuple

from tests.support.simulation.run import simulate
from tests.support.simulation.scenario import Function, Result, Scenario, Style

CALLS_S = (0.001, 0.03, 0.2, 0.6, 3)
INSERTS_S = (0.001, 0.01)
ROUND_TRIPS_S = (0.001, 0.02)
BACKLOG = 200
TRICKLE = 20
DUPLICATES = 1500
MORNING_S = 100
"""When the measured results begin to arrive. All earlier ones are stored by then."""

WASTE = 1.25
"""The factor for calls and for time."""
START_S = 0.5
"""For connecting, and for the first small batches."""
EXTRA_HOLD_S = 0.05
"""How much longer than a single result a batch may keep rows locked."""
INTERRUPTION_S = 1
"""After a sudden slowdown, a receiver may lose the batches that are under way, and so much time."""


class Kind(StrEnum):
    PLAIN = auto()
    QUEUEING = auto()
    QUEUEING_ON_ONE_ROW = auto()
    QUEUEING_SLOW_INSERT = auto()
    """Its time is spent in MySQL, as for a page from disk, and it shares no row."""
    BATCH_LOOP = auto()
    """A batch function that takes its time for each result."""
    BATCH_AT_ONCE = auto()
    """A batch function that takes its time once, however many results it gets."""


_STYLES = {
    Kind.PLAIN: Style.PLAIN,
    Kind.QUEUEING: Style.QUEUEING,
    Kind.QUEUEING_ON_ONE_ROW: Style.QUEUEING,
    Kind.QUEUEING_SLOW_INSERT: Style.QUEUEING,
    Kind.BATCH_LOOP: Style.BATCH,
    Kind.BATCH_AT_ONCE: Style.BATCH,
}


class Load(StrEnum):
    BACKLOG = auto()
    TRICKLE = auto()


class Past(StrEnum):
    """How the function has behaved before the measured results."""

    COLD = auto()
    QUICKEST = auto()
    SLOWEST = auto()


class Figure(NamedTuple):
    name: str
    measured: float
    bound: float


@dataclass(frozen=True)
class Day:
    kind: Kind
    call_s: float
    round_trip_s: float
    load: Load
    past: Past
    receivers: int

    def __str__(self):
        return "-".join(map(str, vars(self).values()))

    @property
    def has_slowdown(self):
        return self.past is Past.QUICKEST and self.call_s > min(CALLS_S)

    @property
    def alone_s(self):
        """The time of a transaction with one result: its call, the inbox, two statements and COMMIT."""
        return self.call_s + 4 * self.round_trip_s + Scenario.commit_s

    @property
    def ideal_s(self):
        """The time for all results, if no call is repeated, and quick ones share what they can in batches of eight."""
        if self.load is Load.TRICKLE:
            return self.results()[-1].at - MORNING_S + self.alone_s
        each_s = self.alone_s
        if self.kind is Kind.BATCH_AT_ONCE and self.call_s < INTERRUPTION_S:
            each_s /= 8
        elif self.kind is not Kind.PLAIN and self.call_s < 0.1:
            each_s = self.call_s + (self.alone_s - self.call_s) / 8
        return BACKLOG * each_s

    def results(self):
        count, gap_s = (BACKLOG, 0) if self.load is Load.BACKLOG else (TRICKLE, 1.5 * self.alone_s)
        return [self._result(task, self.call_s, at=MORNING_S + task * gap_s) for task in range(count)]

    def earlier_results(self):
        """They come in bursts, each of which goes to a random receiver."""
        if self.past is Past.COLD:
            return []
        times_s = _times_of(self.kind)
        call_s, burst = (min(times_s), 50) if self.past is Past.QUICKEST else (max(times_s), 2)
        bursts = 3 * self.receivers
        return [self._result(BACKLOG + number, call_s, at=10 * (number % bursts)) for number in range(bursts * burst)]

    def _result(self, task, call_s, at):
        style, rows = _STYLES[self.kind], [0 if self.kind is Kind.QUEUEING_ON_ONE_ROW else task]
        if self.kind is Kind.QUEUEING_SLOW_INSERT:
            return Result(task, Function(style=style, call_s=0, statement_s=call_s), at)
        if self.kind is Kind.BATCH_AT_ONCE:
            return Result(task, Function(style=style, call_s=call_s), at, rows)
        return Result(task, Function(style=style, call_s=0), at, rows, extra_s=call_s)


@dataclass(frozen=True)
class DayOfDuplicates:
    """A receiver starts on results that are stored, as after a restore of Orbit, and then gets new ones."""

    style: Style
    call_s: float

    def __str__(self):
        return f"duplicates-{self.style}-{self.call_s}"

    def measure(self):
        function = Function(style=self.style, call_s=0)
        tasks = range(DUPLICATES + BACKLOG)
        results = [Result(task, function, extra_s=self.call_s, is_stored=task < DUPLICATES) for task in tasks]
        history = simulate(Scenario(results, receivers=1))
        assert history.violation is None
        last_at = max(history.acknowledged_at[result.event_id] for result in results if result.is_stored)
        lookups = sum(at <= last_at for at in history.transactions_at)
        return [
            Figure("lookups for a duplicate", lookups / DUPLICATES, 1 / 8),
            Figure("calls for a new result", history.calls.total() / BACKLOG, WASTE),
        ]


def _times_of(kind):
    return INSERTS_S if kind is Kind.QUEUEING_SLOW_INSERT else CALLS_S


DAYS = [Day(kind, *values) for kind in Kind for values in product(_times_of(kind), ROUND_TRIPS_S, Load, Past, [1, 3])]
DAYS_OF_DUPLICATES = [DayOfDuplicates(*values) for values in product(Style, [0.001, 0.6])]


def measure(day):
    results = day.results()
    scenario = Scenario([*day.earlier_results(), *results], round_trip_s=day.round_trip_s, receivers=day.receivers)
    history = simulate(scenario)
    assert history.violation is None
    stored_after_s = [history.acknowledged_at[result.event_id] - MORNING_S for result in results]
    calls = sum(history.calls[result.event_id] for result in results)
    hold_s = 2 * day.round_trip_s + scenario.commit_s + EXTRA_HOLD_S
    long_holds = sum(held_s > hold_s for held_s in history.lock_holds_s)
    # The active receiver finds out about a slowdown by itself, and may need two rounds of batches to adapt.
    surprises = 1 if day.has_slowdown else 0
    lost_s = INTERRUPTION_S if day.has_slowdown else 0
    return [
        Figure("seconds to the first row", min(stored_after_s), day.alone_s + START_S + lost_s),
        Figure("calls for a result", calls / len(results), WASTE + surprises),
        Figure("seconds to the last row", max(stored_after_s), WASTE * day.ideal_s + START_S + lost_s),
        Figure("longest lock", max(history.lock_holds_s, default=0), hold_s + lost_s),
        Figure("long locks", long_holds, 2 * scenario.transactions * surprises),
    ]
