"""A plugin of pytest that keeps the tests of tests/promises.toml in `.ci/run`.

As a program, it prints the files that can have `medium` tests, because collecting all tests would take much longer.
"""

import tomllib

import pytest

from tests.support.checkout import ROOT

PROMISES = tomllib.loads((ROOT / "tests/promises.toml").read_text())
NAMES = [name for page in PROMISES.values() for names in page.values() for name in names]
COLLECTED = pytest.StashKey[list[str]]()
"""The ids of all collected tests, including those that a marker or a keyword then deselects."""


def matches(name, test_id):
    if name.endswith("*"):
        return test_id.startswith(name[:-1])
    return name in (test_id, test_id.partition("[")[0])


def file_of(name):
    return name.partition("::")[0]


@pytest.hookimpl(tryfirst=True)  # before `-m` selects
def pytest_collection_modifyitems(config, items):
    config.stash[COLLECTED] = [item.nodeid for item in items]
    for item in items:
        if item.get_closest_marker("long") and any(matches(name, item.nodeid) for name in NAMES):
            item.add_marker("medium")


def files_with_medium_tests():
    named = set(map(file_of, NAMES))
    for path in sorted(ROOT.glob("tests/**/test_*.py")):
        file, text = str(path.relative_to(ROOT)), path.read_text()
        if file in named or "mark.medium" in text:
            yield file


if __name__ == "__main__":
    print(*files_with_medium_tests())
