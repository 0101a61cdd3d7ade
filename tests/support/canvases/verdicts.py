"""What one canvas has left on the two systems, and how that differs."""

from collections import Counter
from dataclasses import dataclass, field
from typing import NamedTuple

from tests.support.canvases.plans import Plan


class Fact(NamedTuple):
    """A task's `call` or `row` with its arguments, its final `state` with its value, or an `error` of the sender.

    A `declared` fact is not compared. With it, the Redis backend reports that it has met a declared difference.
    """

    kind: str
    subject: str
    detail: str


@dataclass
class Verdict:
    """`only_theirs` and `only_ours` have the facts that none of the `declared` kinds of difference explains."""

    plan: Plan
    theirs: list[Fact]
    ours: list[Fact]
    only_theirs: Counter[Fact]
    only_ours: Counter[Fact]
    declared: set[str] = field(default_factory=set)

    @property
    def is_fault(self):
        return bool(self.only_theirs or self.only_ours)

    def __str__(self):
        sides = {"only with Redis": self.only_theirs, "only with us   ": self.only_ours}
        lines = [f"  {side}  {' '.join(fact)}" for side, facts in sides.items() for fact in facts.elements()]
        return "\n".join([repr(self.plan), *lines, *(f"  declared: {kind}" for kind in sorted(self.declared))])
