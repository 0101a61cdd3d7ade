"""What must be true after an embedded run. No I/O."""

from __future__ import annotations

from collections import Counter
from dataclasses import dataclass
from typing import Final

TASKS: Final = ("credit", "mail", "ship")


@dataclass(frozen=True, kw_only=True)
class Facts:
    """What a run has left. Numbers are those of orders."""

    placed: set[int]
    effects: list[tuple[str, int]]
    counted: list[int]
    """The stored results of `count`."""
    calls: list[tuple[int, int]]
    """The calls of `ship`, each with the process id of its worker."""
    reviewed: set[int]
    cut_short: set[int]
    """The process ids of the workers that were killed, or could not finish their drain."""


def violations(facts: Facts) -> dict[str, list[str]]:
    """Return what is wrong, by the name of its rule."""
    wanted = Counter((task, number) for task in TASKS for number in facts.placed)
    found = Counter(facts.effects)
    workers = dict(facts.calls)
    calls = Counter(number for number, _ in facts.calls)
    # A worker can also die between the start and the call. Then nothing says which one it was.
    lost = [
        number
        for number in sorted(facts.reviewed)
        if not (workers[number] in facts.cut_short if number in workers else facts.cut_short)
    ]
    wrong = {
        "no_row_missing": [f"{task} {number}" for task, number in sorted(wanted - found)],
        "no_row_doubled": [f"{task} {number}" for task, number in sorted(found - wanted)],
        "no_result_missing": [f"count {number}" for number in sorted(facts.placed.difference(facts.counted))],
        "no_result_doubled": [f"count {number}" for number in sorted(Counter(facts.counted) - Counter(facts.placed))],
        "only_idempotent_tasks_run_again": [f"ship {number}" for number, count in calls.items() if count > 1],
        "a_task_is_only_lost_with_its_worker": [f"ship {number}" for number in lost],
    }
    return {rule: cases for rule, cases in wrong.items() if cases}
