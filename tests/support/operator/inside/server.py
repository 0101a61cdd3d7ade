"""A fork server for the version of the product that is in the current folder, with the timings of `timings.py`."""

import gc
import importlib
from contextlib import suppress
from pathlib import Path

import orbit
import receiver
from tests.support.operator.inside import handler, interruptions, timings
from tests.support.processes.fork_server import PRELOADED, next_child, run

_MORE = ("orbit.server.run.cli", "tests.support.operator.inside.calls")

if __name__ == "__main__":
    # Python would silently take the installed code instead.
    assert all(Path(package.__file__).is_relative_to(Path.cwd()) for package in (orbit, receiver))
    for name in (*PRELOADED, *_MORE):
        with suppress(ModuleNotFoundError):  # another version has other modules
            importlib.import_module(name)
    timings.install()
    handler.install_crash()
    interruptions.install()
    gc.freeze()
    run(**next_child())
