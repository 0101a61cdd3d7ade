"""Provides the built-in `is_intact` to every Python process of one environment.

The tests kill many processes, and start them with variables of their own. So a .pth file imports this module, and its
state is in files of the environment. It is copied there, so it cannot import any code of the tests.
"""

import builtins
import mmap
import sys
from pathlib import Path

ACTIVE = int(Path(sys.prefix, "active").read_text())

with Path(sys.prefix, "reached").open("r+b") as file:
    reached = mmap.mmap(file.fileno(), 0)
    """One byte for each mutant."""


def is_intact(number):
    reached[number] = 1
    return number != ACTIVE


builtins.is_intact = is_intact
