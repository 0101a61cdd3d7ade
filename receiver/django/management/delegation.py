"""The base class of `manage.py receiver` and `manage.py orbit`.

Each passes its arguments to the program of the same name, which takes over the process.
"""

import shlex
import sys
from argparse import ArgumentParser
from collections.abc import Callable
from typing import ClassVar, Final, NoReturn

from django.core.management import BaseCommand, CommandError

from orbit.runtime import advice
from orbit.runtime.variables import set_privately

_DSN_VARIABLES: Final = ("ORBIT_RECEIVER_DSN", "ORBIT_RECEIVER_DSN_FILE")
"""They are not imported from `receiver.core.settings`, which would make --help wait for the SDK and SQLAlchemy."""


class DelegatingCommand(BaseCommand):  # type: ignore[misc]  # - Django ships no types
    """Runs the program in this process with the given arguments, and never returns to manage.py."""

    name: ClassVar[str]
    library_alternative: ClassVar[str]
    """What to use instead of `call_command`."""
    launch: Callable[[], NoReturn]
    """Runs the program, which takes its arguments from `sys.argv`, and exits."""

    def run_from_argv(self, argv: list[str]) -> NoReturn:
        """Run the command, without the options that manage.py has already used."""
        parser = ArgumentParser(add_help=False, allow_abbrev=False)
        parser.add_argument("--settings")
        parser.add_argument("--pythonpath")
        options, rest = parser.parse_known_args(argv[2:])
        django_options = [f"--{name}={value}" for name, value in vars(options).items() if value]
        # The name is "receiver" for both management commands, because `advice` derives the form of `orbit` from it.
        advice.program = shlex.join([*_launch_command(argv[0]), "receiver", *django_options])
        sys.argv = [f"{argv[0]} {self.name}", *rest]
        # The program would also look for its database in these variables, but here only Django's settings may name it.
        # They stay in `os.environ`, because a child process may load the settings again, which may read them.
        for name in _DSN_VARIABLES:
            set_privately(name, "")
        self.launch()

    def print_help(self, prog_name: str, subcommand: str) -> NoReturn:
        self.run_from_argv([prog_name, subcommand, "--help"])

    def create_parser(self, *_: object, **__: object) -> NoReturn:
        """Refuse `call_command`, because the command takes over the signals and ends the process."""
        raise CommandError(f"run `manage.py {self.name} --help`; inside a program, use {self.library_alternative}")


def _launch_command(path: str) -> list[str]:
    """Return the words that start this program again, from its `sys.argv[0]`."""
    python = sys.orig_argv[0]  # as it was typed, because `python` can be missing, or be another environment's
    if path.endswith("__main__.py") and (spec := sys.modules["__main__"].__spec__) is not None and spec.parent:
        return [python, "-m", spec.parent]
    return [python, path] if path.endswith(".py") else [path]
