"""One running `receiver consume`, with the timings of `inside/timings.py`."""

from tests.support.operator.inside.timings import ALL_LOOPS, FREQUENT_LOOPS, hold_file
from tests.support.processes.waiting import wait_until

DEADLINE_S = 60.0


class Receiver:
    def __init__(self, process, rounds):
        self.process = process
        self._rounds = rounds

    @property
    def is_alive(self):
        return not self.process.has_ended()

    @property
    def is_holding_back(self):
        """Whether it takes no deliveries until an operator has dealt with a loss."""
        return self.is_alive and hold_file(self._rounds).exists()

    def wait_for_start(self, *other_signs):
        """Wait until it consumes, has ended, or has logged one of `other_signs`."""
        self._wait(lambda: any(f'"{sign}"' in self.process.output for sign in ("consuming", *other_signs)), "its start")

    def run_loops(self, *, only_frequent=False):
        before = self._rounds.read_text()
        self.process.send(FREQUENT_LOOPS if only_frequent else ALL_LOOPS)
        self._wait(lambda: self._rounds.read_text() != before, "a round of its loops")

    def _wait(self, condition, what):
        wait_until(lambda: condition() or not self.is_alive, f"a receiver: {what}", deadline_s=DEADLINE_S)
