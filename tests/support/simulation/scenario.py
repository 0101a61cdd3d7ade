"""What a simulated run is given. Write a `Scenario` by hand, or draw one from a seed. Times are in seconds."""

from collections.abc import Sequence
from dataclasses import dataclass, replace
from enum import StrEnum, auto
from functools import cache, cached_property
from random import Random

WATCHDOG_S = 0.5


class Style(StrEnum):
    PLAIN = auto()
    """A call for each result, and a round trip for each row."""
    BATCH = auto()
    """One call and one round trip for all results."""
    QUEUEING = auto()
    """A call for each result, which uses `execute_later`."""


@dataclass(frozen=True)
class Function:
    """The function for the task type `name`. Each call takes `call_s` before its first statement."""

    name: str = "plain"
    style: Style = Style.PLAIN
    call_s: float = 0.0002
    statement_s: float = 0.0001
    is_upsert: bool = False
    """Whether a batch function writes all its rows with one statement, instead of a list."""
    reads: bool = False
    """Whether MySQL answers a statement of each call with rows."""
    line = "handler.py:1"

    @property
    def batch(self):
        return self.style is Style.BATCH


class Flaw(StrEnum):
    """Why a result is bad, and can never be stored."""

    CALL_RAISES = auto()
    CALL_HANGS = auto()
    STATEMENT_FAILS = auto()
    STATEMENT_HANGS = auto()
    INBOX_REFUSES = auto()
    UNKNOWN_TYPE = auto()


@dataclass(frozen=True)
class Result:
    """Its call takes `extra_s` longer, updates the shared `rows` in their order, and inserts a row of its own."""

    task: int
    function: Function | None = Function()
    at: float = 0.0
    rows: Sequence[int] = ()
    extra_s: float = 0.0
    flaw: Flaw | None = None
    version: int = 1
    state: str = "SUCCEEDED"
    is_stored: bool = False
    """Whether the inbox has it from the start."""
    names: Sequence[int] = ()
    """Its call begins by locking these."""

    @property
    def hangs(self):
        return self.flaw in {Flaw.CALL_HANGS, Flaw.STATEMENT_HANGS}

    @property
    def event_id(self):
        return f"t{self.task}v{self.version}"


class Trouble(StrEnum):
    COMMIT_LOST = auto()
    COMMIT_ANSWER_LOST = auto()
    COMMIT_LATE = auto()
    """COMMITs wait, with their locks, until the fault ends."""
    CONNECTION_CUT = auto()
    WATCHDOG = auto()
    """It ends each session that is idle for WATCHDOG_S in a transaction."""
    DEADLOCK = auto()
    DATABASE_DOWN = auto()
    DATABASE_SILENT = auto()
    DISK_FULL = auto()
    ACKNOWLEDGEMENT_LOST = auto()
    DUPLICATE = auto()
    """Orbit delivers a result again while a receiver still has it."""
    DISCARD = auto()
    """An operator discards a result just before Orbit delivers it, for the first time or again."""
    LOCKED_ROWS = auto()
    """A transaction of the application locks `rows`. Many short ones are its ordinary requests."""
    LOCKED_VIEWS = auto()
    """The same for the views of the tasks in `rows`."""
    DRAIN = auto()
    CRASH = auto()
    SUSPEND = auto()
    """The whole machine sleeps for longer than a lease."""


@dataclass(frozen=True)
class Fault:
    """While it lasts, it hits a `share` of the operations. After a drain or a crash, `receiver` is away for so long."""

    trouble: Trouble
    at: float = 0.0
    lasts_s: float = 1.0
    share: float = 1.0
    rows: Sequence[int] = ()
    receiver: int = 0

    @property
    def until(self):
        return self.at + self.lasts_s


@dataclass(frozen=True)
class Scenario:
    results: Sequence[Result]
    faults: Sequence[Fault] = ()
    round_trip_s: float = 0.0005
    commit_s: float = 0.002
    delivery_s: float = 0.005
    """From a free place in a receiver, or from a new result, to its delivery."""
    receivers: int = 2
    transactions: int = 4
    spare_transactions: int = 2
    batch_size: int | None = None
    any_order: bool = False
    seed: int = 0

    @cached_property
    def has_functions(self):
        return any(result.function for result in self.results)

    @property
    def in_order(self):
        return self.has_functions and not self.any_order

    @cached_property
    def faults_by_trouble(self):
        return {trouble: [fault for fault in self.faults if fault.trouble is trouble] for trouble in Trouble}


def draw_scenario(seed):
    """Each seed has only a few kinds of flaws and faults, because with all at once, one would hide the other."""
    random = Random(seed)
    rows = range(random.choice([2, 10, 100]))
    results = _draw_results(random, rows)
    if seed % 5 == 0:
        results = [replace(result, function=_reading(result.function)) for result in results]
    elif seed % 5 in {1, 2}:
        results = _with_names(random, results)
    troubles = random.sample(list(Trouble), random.randint(1, 4))
    return Scenario(
        results,
        [_draw_fault(random, trouble, results, rows) for trouble in troubles for _ in range(random.randint(1, 2))],
        round_trip_s=random.choice([0.0005, 0.002, 0.02]),
        transactions=random.choice([1, 2, 4, 4]),
        batch_size=random.choice([None, None, None, 1, 4]),
        any_order=seed % 7 == 0,
        seed=seed,
    )


@cache
def _reading(function):
    """Results with the same function must get the same object."""
    return function and replace(function, reads=function.style is not Style.QUEUEING)


def _with_names(random, results):
    """Most calls of a function name as many locks, but a few name none, or two."""
    names = range(random.choice([2, 3, 20]))
    usual = {result.function: random.choice([0, 1, 1, 1, 2]) for result in results if result.function}
    counts = [random.choice([*[usual[result.function]] * 8, 0, 2]) if result.function else 0 for result in results]
    return [replace(result, names=random.sample(names, count)) for result, count in zip(results, counts, strict=True)]


def _draw_results(random, rows):
    styles = random.sample(list(Style), random.randint(1, 3))
    functions = [Function(str(style), style, random.choice([0.0002, 0.0002, 0.005, 0.1])) for style in styles]
    if random.random() < 0.2:
        functions[0] = None
    flaws = random.sample(list(Flaw), random.randint(0, 2))
    bursts = [random.uniform(0, random.choice([0.1, 3, 40])) for _ in range(random.randint(1, 3))]
    most_rows, slow_share = random.randint(0, 2), random.choice([0, 0, 0.2])
    results = []
    for task in range(random.choice([2, 4, 4, 8, 8, 12, 12, 30])):
        at, function, versions = random.choice(bursts), random.choice(functions), random.choice([1, 1, 1, 2, 3])
        for version in range(1, versions + 1):
            result = Result(task, function, at, random.sample(rows, random.randint(0, most_rows)), version=version)
            if version < versions:
                result = replace(result, state="NEEDS_REVIEW")
            if function and flaws and random.random() < 0.15:
                result = replace(result, flaw=random.choice(flaws))
            elif random.random() < slow_share:
                # Waits for locks count towards a call's time limit, so a good call leaves 2 s for each shared row.
                extra_s, row_count = random.choice([(0.1, 1), (0.6, 1), (1.5, 1), (3, 0)])
                result = replace(result, extra_s=extra_s, rows=result.rows[:row_count])
            results.append(result)
            at += random.choice([0, 0, 0.01, 1])
    return results


def _draw_fault(random, trouble, results, rows):
    # A fault finds most if it begins while results are being stored.
    at = max(0, random.choice(results).at + random.uniform(-0.3, 1) * random.choice([0.01, 0.1, 3]))
    fault = Fault(trouble, at, random.choice([0.05, 1, 3, 8, 40]))
    match trouble:
        case Trouble.DRAIN | Trouble.CRASH:
            return replace(fault, receiver=random.randrange(2))
        case Trouble.LOCKED_ROWS:
            return replace(fault, rows=random.sample(rows, random.randint(1, len(rows))))
        case Trouble.LOCKED_VIEWS:
            tasks = [result.task for result in random.sample(results, 2)]
            return replace(fault, at=max(0, at - 0.1), lasts_s=random.choice([3, 40]), rows=tasks)
        case Trouble.DEADLOCK:
            fault = replace(fault, lasts_s=min(fault.lasts_s, 3))  # longer ones only repeat themselves
        case Trouble.DATABASE_DOWN | Trouble.DATABASE_SILENT | Trouble.DISK_FULL | Trouble.COMMIT_LATE:
            return _sometimes_lasting(random, fault)
        case Trouble.CONNECTION_CUT | Trouble.WATCHDOG | Trouble.COMMIT_LOST:
            fault = _sometimes_lasting(random, fault)
    return replace(fault, share=random.choice([0.2, 0.5, 1]))


def _sometimes_lasting(random, fault):
    """Ten minutes outlast the leases of all attempts."""
    return replace(fault, lasts_s=600) if random.random() < 0.2 else fault
