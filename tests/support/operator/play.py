"""Play one history, follow the advice, and judge what is left."""

import shutil
import tempfile
from collections import Counter
from contextlib import closing, contextmanager
from pathlib import Path
from typing import NamedTuple

from tests.support.operator.ledger import Failure
from tests.support.operator.output import json_lines
from tests.support.operator.site import Site
from tests.support.operator.steps import Operator

_ENDING = ("receiver new", "fix")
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


def play(installation, steps):
    """Return the outcome. The logs of the processes only stay if it has failures."""
    with open_site(installation, "old" if steps[:1] == ["release"] else "new") as site:
        return play_on(Operator(site), steps)


@contextmanager
def open_site(installation, version):
    """Yield a site with the tables of this version, and its running node."""
    folder = Path(tempfile.mkdtemp(prefix="history-", dir=installation.folder))
    with (
        installation.lend_databases(version) as databases,
        closing(Site(installation, databases, folder, version)) as site,
    ):
        site.start_node()
        yield site


def play_on(operator, steps):
    site, ledger, counts = operator.site, operator.ledger, operator.counts
    try:
        failures = list(_find_failures(operator, steps))
    except (AssertionError, TimeoutError) as error:
        failures = [Failure("stuck", str(error))]
    site.close()
    if failures:
        site.transcript.append(f"\nthe logs are in {site.folder}")
    else:
        shutil.rmtree(site.folder)
    rows = [result.rows for result in ledger.results]
    return Outcome(failures, ledger.excused, counts.checked, counts.doubted, rows, "\n".join(site.transcript))


def _find_failures(operator, steps):
    site, ledger = operator.site, operator.ledger
    for number, step in enumerate((*steps, *_ENDING), start=1):
        operator.take(step)
        if surplus := list(ledger.find_surplus()):  # at once, because a later restore could hide it
            yield from surplus
            return
        if number <= len(steps):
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
