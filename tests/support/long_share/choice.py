"""Decides which of the long tests a commit runs, and in which order.

It chooses whole files, because a file's tests share its fixtures, and other files then need not be imported.
"""

import hashlib
import math
from dataclasses import dataclass
from itertools import chain, zip_longest
from pathlib import PurePosixPath

ONE_IN = 20
MOST_OF_A_FILE = 20
"""Otherwise, the budget would always end before the last tests of a large file."""


@dataclass(frozen=True)
class Chosen:
    file: str
    reason: str


def choose_files(files, changed, commit):
    """Return the files that the changed paths concern, and a twentieth of the others, in the order in which they start.

    The two kinds alternate, so that neither takes the whole budget. All paths are relative to the checkout.
    """
    concerned, others = [], []
    for file in _shuffled(files, commit):
        if reason := _concern(file, changed):
            concerned.append(Chosen(file, reason))
        else:
            others.append(Chosen(file, "drawn by the commit"))
    drawn = others[: math.ceil(len(others) / ONE_IN)]
    return [chosen for chosen in chain.from_iterable(zip_longest(concerned, drawn)) if chosen]


def choose_tests(test_ids, commit):
    """Return which of one file's tests run. They keep their order."""
    drawn = set(_shuffled(test_ids, commit)[:MOST_OF_A_FILE])
    return [test_id for test_id in test_ids if test_id in drawn]


def _shuffled(names, commit):
    return sorted(names, key=lambda name: hashlib.sha256(f"{commit} {name}".encode()).digest())


def _concern(file, changed):
    """Return why a change concerns this file of tests, or None."""
    if file in changed:
        return "it has changed"
    # tests/integration/sdk/ mirrors orbit/sdk/, and tests/unit/receiver/app/ mirrors receiver/app/.
    mirrored = "/".join(PurePosixPath(file).parent.parts[2:])
    if not mirrored:
        return None
    for folder in (f"{mirrored}/", f"orbit/{mirrored}/"):
        if any(path.startswith(folder) for path in changed):
            return f"{folder} has changed"
    return None
