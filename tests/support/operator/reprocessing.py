"""The runs of `receiver reprocess`, and what they must leave in the user's table."""

import signal
from collections import Counter
from itertools import count

from tests.support.operator.inside import handler
from tests.support.operator.ledger import Failure
from tests.support.operator.output import commands_in


class Reprocessor:
    def __init__(self, site, failures):
        self.may_be_incomplete = False
        """Whether pruning or retention has ever run on the receiver's database."""
        self._site = site
        self._failures = failures
        self._numbers = count()

    def run_without_mode(self):
        """The function adds rows, and the operator says neither that it is idempotent nor what to empty."""
        self._site.run(self._command("fill"))

    def correct(self):
        """Each row must be corrected once."""
        self._site.database.change("UPDATE bookings SET corrections = 0")
        before = dict.fromkeys(self._site.read_rows(), 1)
        ended = self._site.run(f"{self._command('correct')} --idempotent")
        found = self._site.database.sql("SELECT result, corrections FROM bookings")
        may_skip = self.may_be_incomplete or self._site.slip.is_elsewhere
        if any(times > 1 or (result in before and not times and not may_skip) for result, times in found):
            self._failures.append(Failure("wrong correction", f"the rows were corrected so often: {found}"))
        self._check_admitted(ended)

    def rebuild(self, meanwhile):
        """No row may be lost. If a slip leaves it unfinished, call `meanwhile`, and follow the advice of `status`."""
        before = Counter(self._site.read_rows())
        ended = self._site.run(f"{self._command('fill')} --rebuild bookings --yes")
        if ended.code == -signal.SIGKILL:
            meanwhile()
            ended = self._continue_as_advised()
        if ended is not None:
            self._check_admitted(ended)
        if lost := before - Counter(self._site.read_rows()):
            self._failures.append(Failure("a rebuild loses rows", f"the results {sorted(lost)} have none"))

    def _continue_as_advised(self):
        advised = commands_in(self._site.run_plainly("receiver status").output)
        command = next((command for command in advised if "--rebuild" in command), None)
        return command and self._site.run_plainly(command)

    def _check_admitted(self, ended):
        if ended.code != 0 and not (self.may_be_incomplete or self._site.slip.is_elsewhere):
            self._failures.append(Failure("false refusal", ended.output))

    def _command(self, function):
        return f"receiver reprocess --run run-{next(self._numbers)} --handler {handler.__name__}:{function}"
