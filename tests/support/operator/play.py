"""Play one history, follow the advice, and judge what is left."""

import shutil
import tempfile
from collections import Counter
from contextlib import closing
from pathlib import Path
from typing import NamedTuple

from tests.support.operator.counts import Counts
from tests.support.operator.ledger import Failure, Ledger
from tests.support.operator.output import json_lines
from tests.support.operator.site import Site
from tests.support.operator.steps import Operator

_ENDING = ("node new", "receiver new", "fix")
"""Before the advice, any upgrade is finished, and the handler works."""


class Outcome(NamedTuple):
    failures: list[Failure]
    excused: Counter
    checked: Counter
    """How often `status` and its advice were checked, by the kind of check."""
    doubted: Counter
    rows: list[int]
    """How many rows each result has."""
    transcript: str
    """The steps, with the commands and their output."""


def parse(history):
    return [step.strip() for step in history.split(";")]


def play(installation, steps, *, unaudited=()):
    """Return the outcome. The logs of the processes only stay if it has failures.

    The `unaudited` steps come first. `status` is not checked after them, so they can use a release with other rules.
    """
    folder = Path(tempfile.mkdtemp(prefix="history-", dir=installation.folder))
    ledger, counts = Ledger(), Counts()
    with installation.lend_databases() as databases, closing(Site(installation, databases, folder)) as site:
        try:
            site.start_node()
            failures = list(_find_failures(site, ledger, counts, [*unaudited, *steps], len(unaudited)))
        except (AssertionError, TimeoutError) as error:
            failures = [Failure("stuck", str(error))]
    if failures:
        site.transcript.append(f"\nthe logs are in {folder}")
    else:
        shutil.rmtree(folder)
    rows = [result.rows for result in ledger.results]
    return Outcome(failures, ledger.excused, counts.checked, counts.doubted, rows, "\n".join(site.transcript))


def _find_failures(site, ledger, counts, steps, unaudited):
    operator = Operator(site, ledger, counts)
    for number, step in enumerate((*steps, *_ENDING), start=1):
        operator.take(step)
        if surplus := list(ledger.find_surplus()):  # at once, because a later restore could hide it
            yield from surplus
            return
        if unaudited < number <= len(steps):
            operator.auditor.check_status(has_waited=step == "wait")
        if operator.auditor.failures:
            for kind, detail in operator.auditor.failures:
                yield Failure(kind, f"after step {number} ({step}): {detail}")
            return
    alarms = list(operator.adviser.follow_to_the_end())
    ledger.observe(site)
    yield from ledger.find_surplus()
    yield from operator.auditor.failures
    yield from alarms
    if not alarms:
        yield from ledger.find_missing()
        yield from _verify(site, ledger)


def _verify(site, ledger):
    process = site.run("receiver verify --platform --json")
    faults = [line for line in json_lines(process.output) if "problem" in line]
    for fault in faults:
        yield from ledger.judge_fault(fault)
    if process.code != 0 and not faults:
        yield Failure("verify fails", process.output)
