"""A plugin of pytest for `--size`, which selects tests by tests/sizes.toml and the markers `medium` and `long`.

`quick` includes `inbox`. `quick` and `medium` have no test in common, and together equal `-m 'medium or not long'`.
"""

import tomllib
from functools import cache
from pathlib import Path

import pytest

from tests.support.checkout import ROOT

LISTED_WHOLE = ("tests/unit/", "tests/contract")
"""Only tests without a database may be listed by a folder or a `*`."""


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--size", choices=("inbox", "quick", "medium"), help="run only these tests; see tests/sizes.toml")


def pytest_configure(config: pytest.Config) -> None:
    if config.getoption("--size"):
        listed_paths("quick")  # reports a stale entry once, and not in each of xdist's processes


@cache
def listed_paths(size: str) -> frozenset[Path]:
    """Return the files and folders of `inbox` or `quick`."""
    patterns = tomllib.loads((ROOT / "tests/sizes.toml").read_text())
    paths = set()
    for pattern in {*patterns["inbox"], *patterns[size]}:
        if not (found := list(ROOT.glob(pattern))):
            raise pytest.UsageError(f"tests/sizes.toml names {pattern}, which does not exist")
        if not pattern.startswith(LISTED_WHOLE) and not (ROOT / pattern).is_file():
            raise pytest.UsageError(f"tests/sizes.toml names {pattern}, so new files there would be quick. List files.")
        paths.update(found)
    return frozenset(paths)


@cache
def is_listed(file: Path, size: str) -> bool:
    return not listed_paths(size).isdisjoint([file, *file.parents])


def has_size(item: pytest.Item, size: str) -> bool:
    if item.get_closest_marker("medium"):
        return size == "medium"
    if item.get_closest_marker("long"):
        return False
    if size == "medium":
        return not is_listed(item.path, "quick")
    return is_listed(item.path, size)


def pytest_ignore_collect(collection_path: Path, config: pytest.Config) -> bool | None:
    """Skip a file that can have no test of the size, because importing all files takes each process half a minute."""
    size = config.getoption("--size")
    if size is None or not collection_path.match("test_*.py"):
        return None
    if size == "medium":
        # markers.py refuses a marker that this search would miss.
        is_needed = not is_listed(collection_path, "quick") or "mark.medium" in collection_path.read_text()
    else:
        is_needed = is_listed(collection_path, size)
    return None if is_needed else True  # False would overrule --ignore


def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    if size := config.getoption("--size"):
        config.hook.pytest_deselected(items=[item for item in items if not has_size(item, size)])
        items[:] = [item for item in items if has_size(item, size)]
