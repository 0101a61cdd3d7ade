"""Random flows: Celery's chains and chords, and graphs with `after`. No I/O.

A flow follows from its name, and a step's name begins with that of its flow. So the workers, the person and the checker
all know a step's plan by its name, which is also its id in Celery, or its key.
"""

from __future__ import annotations

import random
from dataclasses import dataclass, field
from enum import Enum, auto
from functools import cache
from typing import Final, NamedTuple, TypeAlias

Inputs: TypeAlias = "str | list[Inputs] | None"
"""The step whose value another one gets. A chord's callback has a list."""


class Kind(Enum):
    """The options of a step's task."""

    PLAIN = auto()
    REPEATABLE = auto()
    """It has `acks_late`, or is idempotent."""
    EXACTLY_ONCE = auto()


class Quirk(Enum):
    """What a step does."""

    NONE = auto()
    IS_SLOW = auto()
    RETRIES = auto()
    CRASHES = auto()
    """Its first call ends its child process."""
    FAILS = auto()
    """It fails until a person has repaired it."""
    IS_DOOMED = auto()


_QUIRKS: Final = {
    Quirk.NONE: 70,
    Quirk.IS_SLOW: 10,
    Quirk.RETRIES: 8,
    Quirk.CRASHES: 4,
    Quirk.FAILS: 6,
    Quirk.IS_DOOMED: 2,
}


@dataclass(frozen=True, kw_only=True)
class Step:
    """One task. It `needs` the successes of other steps, or only their ends if it has `any_end`."""

    name: str
    kind: Kind
    quirk: Quirk
    needs: tuple[str, ...]
    inputs: Inputs = None
    is_callback: bool = False
    any_end: bool = False
    sent_by: str | None = None
    """The step whose success submits this one, if the application does not."""


class Chain(NamedTuple):
    """Parts that run one after the other."""

    parts: list[Canvas]


class Chord(NamedTuple):
    """Members that run side by side, and their callback."""

    members: list[Canvas]
    callback: Step


Canvas: TypeAlias = Step | Chain | Chord


@dataclass
class Flow:
    """Each step comes after those that it needs. A flow without a canvas is a graph."""

    name: str
    steps: dict[str, Step] = field(default_factory=dict)
    canvas: Canvas | None = None
    transactions: list[list[Step]] = field(default_factory=list)
    """What the application sends. A graph's later part can find the ends that it waits for already stored."""


def name_of(seed: int, number: int) -> str:
    """Return the name of a run's flow."""
    return f"flow-{seed}-{number}"


@cache
def flow_of(name: str) -> Flow:
    """Return the flow for its name, or for that of a step."""
    if "." in name:
        return flow_of(name.partition(".")[0])
    planner = _Planner(name)
    return planner.celery() if planner.dice.random() < 0.6 else planner.graph()


def step_of(name: str) -> Step:
    """Return the step with this name."""
    return flow_of(name).steps[name]


class _Planner:
    def __init__(self, name: str) -> None:
        self.dice = random.Random(name)
        self._flow = Flow(name)

    def celery(self) -> Flow:
        flow = self._flow
        flow.canvas, _ = self.dice.choice([self._chain, self._chord])(None, depth=2)
        flow.transactions = [list(flow.steps.values())]
        return flow

    def _part(self, before: str | None, depth: int, *, in_chain: bool) -> tuple[Canvas, str]:
        """Return a part that gets the value of `before`, and the name of its last step."""
        if depth and self.dice.random() < 0.3:
            return (self._chord if in_chain else self.dice.choice([self._chain, self._chord]))(before, depth)
        step = self._step(needs=(before,) if before else (), inputs=before)
        return step, step.name

    def _chain(self, before: str | None, depth: int) -> tuple[Canvas, str]:
        parts = []
        for _ in range(self.dice.randint(2, 3)):
            part, before = self._part(before, depth - 1, in_chain=True)
            parts.append(part)
        return Chain(parts), before

    def _chord(self, before: str | None, depth: int) -> tuple[Canvas, str]:
        members = [self._part(before, depth - 1, in_chain=False) for _ in range(self.dice.randint(2, 3))]
        lasts = [last for _, last in members]
        callback = self._step(needs=tuple(lasts), inputs=lasts, is_callback=True)
        return Chord([member for member, _ in members], callback), callback.name

    def graph(self) -> Flow:
        flow, dice = self._flow, self.dice
        for _ in range(dice.randint(3, 6)):
            self._waiting_step()
        steps = list(flow.steps.values())
        cut = dice.choice([len(steps), dice.randrange(1, len(steps))])
        flow.transactions = [part for part in (steps[:cut], steps[cut:]) if part]
        if dice.random() < 0.5:
            self._waiting_step(sent_by=steps[-1].name)
        return flow

    def _waiting_step(self, sent_by: str | None = None) -> None:
        earlier = list(self._flow.steps)
        needs = tuple(self.dice.sample(earlier, self.dice.randint(0, min(3, len(earlier)))))
        self._step(needs=needs, is_callback=bool(needs), any_end=self.dice.random() < 0.25, sent_by=sent_by)

    def _step(self, **more: object) -> Step:
        kind = self.dice.choice(list(Kind))
        (quirk,) = self.dice.choices(list(_QUIRKS), list(_QUIRKS.values()))
        step = Step(name=f"{self._flow.name}.{len(self._flow.steps)}", kind=kind, quirk=quirk, **more)
        self._flow.steps[step.name] = step
        return step
