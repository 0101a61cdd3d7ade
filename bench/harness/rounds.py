"""A comparison. Subject and reference are measured in turns, once in each round."""

from __future__ import annotations

import json
import sys
from collections import deque
from collections.abc import Callable, Collection, Mapping
from dataclasses import asdict, dataclass, field
from typing import TYPE_CHECKING, Any, Final

from bench.harness.figures import Line, lines
from bench.harness.requests import failures

if TYPE_CHECKING:
    from bench.harness.results import ResultFile

ROUNDS: Final = 3
"""Unless a benchmark has its own number. No saved run has fewer."""


@dataclass(frozen=True, slots=True)
class Sample:
    """The measurements of one side in one round.

    `values` has the values that the page shows, by unit. `cpu_ms` is the CPU time of each process for one unit of
    work, in milliseconds. `facts` has other numbers that help to understand the values. `tail` is that of an
    application's requests.
    """

    values: Mapping[str, float]
    cpu_ms: Mapping[str, float] = field(default_factory=dict)
    facts: Mapping[str, float] = field(default_factory=dict)
    tail: str = ""

    def only(self, *units: str) -> Sample:
        """Return this sample with only these values. The others become facts."""
        others = {unit: value for unit, value in self.values.items() if unit not in units}
        return Sample({unit: self.values[unit] for unit in units}, self.cpu_ms, {**others, **self.facts})

    def __str__(self) -> str:
        parts = [f"{_short(value)} {unit}" for unit, value in self.values.items()]
        if self.cpu_ms:
            parts.append("CPU ms " + " ".join(f"{name} {value:.2f}" for name, value in self.cpu_ms.items()))
        return ", ".join([*parts, *(f"{name} {_short(value)}" for name, value in self.facts.items())])


@dataclass(frozen=True, slots=True)
class Side:
    """One side of a comparison: its name, and a function that measures it once."""

    name: str
    measure: Callable[[], Sample]


class Run:
    """One run of a benchmark. Without `cases`, it measures all of them, and without `file`, it saves none."""

    def __init__(
        self,
        name: str,
        *,
        rounds: int = ROUNDS,
        scale: float = 1.0,
        cases: Collection[str] = (),
        file: ResultFile | None = None,
    ) -> None:
        self.name = name
        self.rounds = rounds
        self.scale = scale
        self.cases = cases
        self.measured: set[str] = set()
        self._file = file
        self._setup: dict[str, str] = {}

    def scaled(self, amount: int, *, least: int = 1) -> int:
        """Return the amount of work for this run."""
        return max(least, round(amount * self.scale))

    def wants(self, *cases: str) -> bool:
        """Return whether one of these cases is measured. A benchmark asks this to start no system in vain."""
        return not self.cases or any(case in self.cases for case in cases)

    def say(self, text: str) -> None:
        """Print progress to stderr. stdout only has results."""
        print(f"{self.name}: {text}", file=sys.stderr, flush=True)

    def uses(self, what: str, settings: str) -> None:
        """Record the version and the settings of a server or library."""
        self._setup[what] = settings
        self.say(f"{what}: {settings}")

    def compare(self, case: str, subject: Side, reference: Side | None = None) -> None:
        """Measure both sides in turns. Save all samples, and print one line for each unit of the subject."""
        if self.wants(case):
            self._compare(case, subject, {case: reference})

    def _compare(self, case: str, subject: Side, references: Mapping[str, Side | None]) -> None:
        """Measure all sides in the same rounds. Each reference gives one result, which is named by its key."""
        ours, *others = self._take_turns(case, [subject, *filter(None, references.values())])
        for title, reference in references.items():
            names, samples = {"subject_name": subject.name}, {"subject": ours}
            if reference is not None:
                names["reference_name"] = reference.name
                samples["reference"] = others.pop(0)
            self._record(title, names, samples)

    def _take_turns(self, case: str, sides: list[Side]) -> list[list[dict[str, Any]]]:
        samples: list[list[dict[str, Any]]] = [[] for _ in sides]
        turns = deque(zip(sides, samples, strict=True))
        for number in range(self.rounds):
            for side, taken in turns:
                sample = side.measure()
                taken.append(asdict(sample))
                self.say(f"{case}, round {number + 1}: {side.name}: {sample}")
            # A measurement can affect the next one, for example through caches. So the order changes in each round.
            turns.rotate()
        return samples

    def _record(self, case: str, names: Mapping[str, str], samples: Mapping[str, list[dict[str, Any]]]) -> None:
        result = {"case": case, **names, "samples": samples}
        self.measured.add(case)
        if self._file is not None:
            self._file.add(result, self._setup)
        for line in lines(result):
            print(json.dumps({"bench": self.name, "case": case, **_printed(line), **names}), flush=True)
        for kind, failed in failures(result).items():
            print(json.dumps({"bench": self.name, "case": case, "unit": kind, **failed, **names}), flush=True)


def _printed(line: Line) -> dict[str, Any]:
    """Each side's median, and its range beside it."""
    printed: dict[str, Any] = {"unit": line.unit}
    for name, found in (
        ("subject", line.subject),
        ("reference", line.reference),
        ("times_as_good", line.times_as_good),
    ):
        if found is not None:
            printed |= {name: _short(found.median), f"{name}_range": [_short(found.least), _short(found.most)]}
    return printed


def _short(value: float) -> float:
    """Round to four significant digits. More would not be accurate."""
    return float(f"{value:.4g}")
