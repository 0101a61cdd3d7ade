"""Follow the product's advice word for word. Every command here is taken from its output."""

import re
from collections import Counter
from functools import partial

from tests.support.operator.audit import BEING_RETRIED
from tests.support.operator.ledger import Failure
from tests.support.operator.output import commands_in, json_lines

_MOST_ROUNDS = 8


def _command_for(problem, *, wants_earlier):
    # Older code has dealt with the earlier results, which is the case that the advice names this command for.
    if not wants_earlier and (giving_up := re.search(r"`(receiver dismiss --earlier)`", problem)):
        return giving_up[1]
    # Only the list says what such a cause is. A failing handler has other advice, and is fixed before the end.
    if unknown_cause := re.search(r"`(receiver quarantine list)` has the details\. If they advise", problem):
        return unknown_cause[1]
    return next(reversed(commands_in(problem)), None)


class Adviser:
    def __init__(self, site, ledger, auditor):
        self._site = site
        self._ledger = ledger
        self._auditor = auditor
        self._followed = Counter()

    def follow_once(self):
        """Run `status`, and one command that it advises. Return its problems."""
        status = self._site.run_plainly("receiver status")
        if status.code == 0:
            return []
        lines = status.output.splitlines()
        problems = [line for line in lines if line.startswith(("problem: ", "error: "))] or lines
        command_for = partial(_command_for, wants_earlier=self._ledger.awaits_request)
        if advised := {command: problem for problem in problems if (command := command_for(problem))}:
            # The first problem comes first, but one whose advice has not helped gives way.
            command = min(advised, key=self._followed.__getitem__)
            self._auditor.follow(advised[command], command, partial(self._follow, command))
        if any(BEING_RETRIED in problem for problem in problems):
            self._auditor.wait(self._let_time_pass)
        return problems

    def follow_to_the_end(self):
        """Return a failure unless `status` comes to exit with 0, with a running receiver that has had enough time."""
        self._followed.clear()
        for _ in range(_MOST_ROUNDS):
            receiver = self._site.start_receiver()
            self._let_time_pass()
            self._auditor.check_status(has_waited=True)
            problems = self.follow_once()
            if not problems and self._site.is_receiving:
                return
            if not problems:
                problems = [f"`status` exits with 0, but the receiver ends: {receiver.output.splitlines()[-1]}"]
                for command in commands_in(receiver.output.splitlines()[-1])[:1]:
                    self._follow(command)
        title = re.sub(r"[\d,]*\d", "N", problems[0].partition(". ")[0])
        yield Failure(f"lasting alarm ({title[:100]})", problems[0])

    def run(self, command, *, gives_up_gap=False):
        """Run a command, and note if it says that results are lost."""
        process = self._site.run(command)
        self._ledger.observe(self._site)
        if command.startswith("receiver dismiss") and process.code == 0 and not self._site.slip.is_elsewhere:
            self._ledger.note_dismissal(process.output, gives_up_gap=gives_up_gap)
            self._ledger.has_given_up_earlier |= "--earlier" in command
        if command == "receiver replay --earlier":
            self._ledger.note_request(self._ledger.results)
        return process

    def _let_time_pass(self):
        self._site.settle()
        self._site.run_loops()
        self._site.end_delays()
        self._site.settle()
        self._ledger.observe(self._site)

    def _follow(self, line, *, follows_errors=True):
        self._followed[line] += 1
        for command in line.split(" && "):
            if command == "receiver quarantine list":
                self._decide_about_refusals()
            elif (process := self.run(command)).code != 0:
                for advised in commands_in(process.output)[:1] if follows_errors else ():
                    self._follow(advised, follows_errors=False)
                return

    def _decide_about_refusals(self):
        """The advice is to decide about each. The operator wants a result unless its row is there."""
        listed = self._site.run_plainly("receiver quarantine list --json").output
        for entry in json_lines(listed):
            result = next(result for result in self._ledger.results if result.event_id == entry["event_id"])
            self.run(f"receiver quarantine {'discard' if result.rows else 'retry'} {entry['delivery_id']}")
