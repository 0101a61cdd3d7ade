"""Days on which several receivers share a backlog of slow calls, and bounds on how close they come to their limit.

Each call names its own lock, and the receivers accept any order. The *limit* is one call at a time in each
transaction of each running receiver.
"""

from dataclasses import dataclass
from enum import StrEnum, auto
from itertools import product

from tests.support.simulation.grid import Figure
from tests.support.simulation.run import simulate
from tests.support.simulation.scenario import Fault, Function, Result, Scenario, Trouble
from tests.support.simulation.subscription import LEASE_S

WORK_S = 30
MORNING_S = 10
"""When the backlog arrives."""
CHANGE_S = 10
"""How long after that a receiver joins, leaves or dies."""

LEAST_SHARE = 0.9
JOIN_S = 3
ATTEMPTS_FOR_A_KILL = 40


class Change(StrEnum):
    NONE = auto()
    JOIN = auto()
    DEPLOY = auto()
    """A receiver drains, and starts again at once."""
    KILL = auto()
    SLOWDOWN = auto()
    """The function was quick until the backlog."""


@dataclass(frozen=True)
class FleetDay:
    call_s: float
    receivers: int
    change: Change
    delivery_s: float

    def __str__(self):
        return "-".join(map(str, ["fleet", *vars(self).values()]))

    @property
    def alone_s(self):
        return self.call_s + 4 * Scenario.round_trip_s + Scenario.commit_s

    def faults(self):
        at = MORNING_S + CHANGE_S
        return {
            Change.JOIN: [Fault(Trouble.CRASH, at=0, lasts_s=at)],
            Change.DEPLOY: [Fault(Trouble.DRAIN, at=at, lasts_s=0)],
            Change.KILL: [Fault(Trouble.CRASH, at=at, lasts_s=0)],
        }.get(self.change, [])

    def ideal_s(self):
        if self.change is Change.KILL:
            return CHANGE_S + LEASE_S + 2 * self.alone_s
        idle_s = {Change.JOIN: CHANGE_S, Change.DEPLOY: self.alone_s}.get(self.change, 0) / self.receivers
        # A batch is interrupted after a second. One slow call must end before anything is handed back, and one more
        # before the interrupted results get all transactions.
        return WORK_S + idle_s + (1 + 2 * self.alone_s if self.change is Change.SLOWDOWN else 0)

    def measure(self):
        count = round(WORK_S / self.alone_s * Scenario.transactions * self.receivers)
        results = [Result(task, Function(), MORNING_S, extra_s=self.call_s, names=[task]) for task in range(count)]
        earlier = range(100 * self.receivers if self.change is Change.SLOWDOWN else 0)
        quick = [Result(count + number, Function(), at=1 + number / 1000, names=[count + number]) for number in earlier]
        scenario = Scenario(
            quick + results, self.faults(), receivers=self.receivers, delivery_s=self.delivery_s, any_order=True
        )
        history = simulate(scenario)
        assert history.violation is None
        took_s = max(history.acknowledged_at.values()) - MORNING_S
        change_at = MORNING_S + CHANGE_S
        calls_at = (at for at, words in history.trace if words[0].startswith("receiver0") and words[1] == "calls")
        joined_s = min(at for at in calls_at if at > change_at) - change_at if self.change is Change.JOIN else 0
        return [
            # The last round need not fill all transactions.
            Figure("seconds to the last row", took_s, self.ideal_s() / LEAST_SHARE + self.alone_s / 2),
            Figure("seconds until a new receiver has work", joined_s, JOIN_S),
            Figure("attempts lost", history.attempts_lost.total(), ATTEMPTS_FOR_A_KILL * (self.change is Change.KILL)),
        ]


FLEET_DAYS = [FleetDay(*values) for values in product([0.1, 0.5, 1, 3], [1, 2, 4, 8], Change, [0.005, 0.2])]
