"""Check the counts of `status`, and that its advice does what it says."""

import re
import shlex
import time

from tests.support.operator.counts import Doubt
from tests.support.operator.ledger import Failure
from tests.support.operator.output import commands_in, json_lines

BEING_RETRIED = "being retried"
_UNFINISHED_DISCARD = "that a person has discarded"
_DEADLINE_S = 30.0
"""For a running receiver, which writes to its quarantine in the background."""


class Auditor:
    def __init__(self, site, counts):
        self.failures = []
        self._site = site
        self._counts = counts

    def check_status(self, *, has_waited=False):
        """With `has_waited`, the receiver has had the time for all that is due."""
        if not self._counts.can_have_failures:
            return
        for problem in _problems_with(BEING_RETRIED, self._check_counts()):
            if commands_in(problem):
                self.failures.append(Failure("a retry that is under way has a command", problem))
            if has_waited and self._is_delivering():
                self.failures.append(Failure("waiting does not end a retry", problem))

    def wait(self, let_time_pass):
        """Follow the advice to wait for a retry, and check that it ends."""
        if self._is_delivering():
            let_time_pass()
            self._counts.checked["advised waits"] += 1
            self.check_status(has_waited=True)

    def follow(self, problem, command, run):
        """Call `run` for a command that `status` has advised for a problem, and check its effect."""
        self._counts.observe(self._site)
        calls_before = len(self._counts.calls)
        redelivery = re.fullmatch(r"receiver quarantine redeliver --cause (.+)", command)
        failing = self._counts.failing_with(*shlex.split(redelivery[1])) if redelivery else set()
        run()
        if redelivery:
            self._check_redelivery(problem, failing, calls_before)
        elif _UNFINISHED_DISCARD in problem:
            self._counts.checked["advised discards"] += 1
            for lasting in _problems_with(_UNFINISHED_DISCARD, self._read_status()):
                self.failures.append(Failure("the advised discard does not help", lasting))

    def _check_counts(self):
        deadline = time.monotonic() + _DEADLINE_S
        while True:
            report = self._read_status()
            self._counts.observe(self._site)
            failures = list(self._counts.judge(report))
            if not failures or not self._site.is_receiving or time.monotonic() > deadline:
                self._counts.note_judged()
                self.failures += failures
                return report
            time.sleep(0.5)

    def _check_redelivery(self, problem, failing, calls_before):
        """`failing` also has what a replay has refused, which has other advice. So the problem's number counts."""
        self._site.settle()
        if self._is_delivering():
            self._counts.observe(self._site)
            self._counts.checked["advised redeliveries"] += 1
            promised = int(re.search(r"(\d+) results? cannot be stored", problem)[1])
            # A result that a killed replay has stored only needs its acknowledgement, and no call.
            tried = failing & {*self._counts.calls[calls_before:], *self._site.read_rows()}
            if len(tried) < promised:
                detail = f"of the results {sorted(failing)}, it has tried {sorted(tried)}: {problem}"
                self.failures.append(Failure("the advised redelivery leaves results out", detail))

    def _is_delivering(self):
        is_delivering = self._site.is_receiving and self._site.is_enabled and not self._site.is_holding_back
        self._counts.doubted[Doubt.NOT_RECEIVING] += not is_delivering
        return is_delivering

    def _read_status(self):
        output = self._site.run_plainly("receiver status --json").output
        reports = [report for report in json_lines(output) if "failing" in report]
        assert reports, f"`status` has no counts: {output}"
        return reports[0]


def _problems_with(text, report):
    return [problem for problem in report["problems"] if text in problem]
