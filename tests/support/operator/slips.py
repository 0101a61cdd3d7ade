"""An operator's slips. Each changes how the commands of one step are run, but not what the operator means by them."""

import signal
from dataclasses import dataclass

from tests.support.operator.versions import Ended


class Slip:
    """No slip. `run` gets a function that runs the command with further variables."""

    is_elsewhere = False
    has_killed = False
    is_left_unfinished = False

    def run(self, start):
        return start()


class Twice(Slip):
    """Each command is run again, as by a second person."""

    def run(self, start):
        first, second = start(), start()
        return Ended(first.code and second.code, first.output + second.output)


@dataclass
class Interrupted(Slip):
    """A command dies after so many commits and requests to Orbit. If it `is_repeated`, it is then run to its end."""

    actions: str
    is_repeated: bool
    has_killed: bool = False

    @property
    def is_left_unfinished(self):
        return self.has_killed and not self.is_repeated

    def run(self, start):
        ended = start(DIES_AFTER=self.actions)
        if ended.code != -signal.SIGKILL:
            return ended
        self.has_killed = True
        return start() if self.is_repeated else ended


@dataclass
class Elsewhere(Slip):
    """The commands have another database's settings, but our Orbit's."""

    variables: dict
    is_elsewhere = True

    def run(self, start):
        return start(**self.variables)
