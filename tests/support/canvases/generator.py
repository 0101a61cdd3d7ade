"""Make a random plan from a seed. The same seed always gives the same plan."""

import itertools
import random

from tests.support.canvases.plans import ENDINGS, HOOKS, OPTIONS, chain, chord, group, inline, task

MAX_TASKS = 12
"""Errbacks come on top. In a much larger canvas, an early failure would keep most tasks from running."""


def plan_of(seed):
    generator = _Generator(random.Random(seed))
    return generator.canvas(generator.random.randint(3, MAX_TASKS))


class _Generator:
    """Each canvas only uses some of the features, so that these meet each other more often (swarm testing)."""

    def __init__(self, source):
        self.random = source
        self._names = (f"t{number}" for number in itertools.count(1))
        self._endings = ["fails", source.choice(list(ENDINGS))] if self._chance(0.7) else []
        self._hooks = source.sample(list(HOOKS), source.randint(0, 1))
        self._options = sorted({"once", *source.sample(list(OPTIONS), 2)})
        self._link_rate = source.choice([0, 0.15, 0.5])
        self._errbacks_left = source.randint(1, 4) if self._endings else 0

    def canvas(self, size):
        """Return a plan with so many tasks, not counting errbacks."""
        if size > 1 and self._chance(self._link_rate):
            linked = self.random.randint(1, min(3, size - 1))
            return self.canvas(size - linked).link(self.canvas(linked))
        plan = self._task(self._endings) if size == 1 else self._compound(size)
        while self._errbacks_left and self._chance(0.25):
            self._errbacks_left -= 1
            plan = plan.on_error(self._errback())
        return plan

    def _compound(self, size):
        kind = self.random.choice(["chain", "group", "chord", "replacement"])
        if kind == "replacement":
            return self._task(endings=()).replaced_by(self.canvas(size - 1))
        cuts = sorted(self.random.sample(range(1, size), self.random.randint(1, min(3, size - 1))))
        parts = [self.canvas(end - start) for start, end in itertools.pairwise([0, *cuts, size])]
        if kind == "chord":
            return chord(parts[:-1], parts[-1])
        return chain(*parts) if kind == "chain" else group(*parts)

    def _task(self, endings):
        traits = [self.random.choice(endings)] if endings and self._chance(0.3) else []
        traits += [trait for trait in (*self._options, *self._hooks) if self._chance(0.2)]
        return task(next(self._names), *traits)

    def _errback(self):
        if self._chance(0.5):
            return inline(next(self._names), *(trait for trait in ("once", "fails") if self._chance(0.2)))
        return self.canvas(self.random.choice([1, 1, 1, 1, 2, 3]))

    def _chance(self, probability):
        return self.random.random() < probability
