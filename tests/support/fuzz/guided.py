"""One target under atheris: `python -m tests.support.fuzz.guided TARGET [options of libFuzzer] FOLDER...`.

atheris sees which parts of the parsers an input reaches, and changes the inputs that reach new ones. It never returns.
Only this file needs it; `nox -s fuzz_guided` installs it.
"""

from __future__ import annotations

import importlib
import sys

import atheris

PARSERS = ["orbit.protocol", "orbit.mysql.literals", "receiver.core.records.body", "toxiproxy"]


def main() -> None:
    """Let atheris try inputs until its time is over or one fails."""
    with atheris.instrument_imports(include=PARSERS):
        targets = importlib.import_module("tests.support.fuzz.targets").TARGETS
    name = sys.argv.pop(1)
    atheris.Setup(sys.argv, targets[name].run)
    atheris.Fuzz()


if __name__ == "__main__":
    main()
