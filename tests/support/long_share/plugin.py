"""A plugin of pytest that runs a commit's share of the long tests within a budget. `nox -s long_share` loads it.

It only looks in `testpaths`, because each other folder of tests needs an environment of its own.
"""

import subprocess
import time
from collections import defaultdict

import pytest

from tests.compat.releases import NEWEST
from tests.support.long_share.choice import MOST_OF_A_FILE, choose_files, choose_tests

OVER_BUDGET = "the budget for long tests has ended"


def pytest_addoption(parser):
    parser.addoption("--commit", default="HEAD", help="choose the long tests of this commit")
    parser.addoption("--budget", type=float, default=180, help="start no test after so many seconds; `inf` runs all")


def pytest_configure(config):
    config.pluginmanager.register(Share(config))


def git(root, *arguments):
    done = subprocess.run(["git", *arguments], cwd=root, capture_output=True, text=True, check=False)
    if done.returncode:
        raise pytest.UsageError(f"choosing long tests needs the full git history: {done.stderr.strip()}")
    return done.stdout


def files_with_long_tests(config):
    """markers.py refuses a marker that this search would miss."""
    root = config.rootpath
    paths = [path for folder in config.getini("testpaths") for path in (root / folder).rglob("test_*.py")]
    return [path.relative_to(root).as_posix() for path in paths if "mark.long" in path.read_text()]


def is_long(item):
    return item.get_closest_marker("long") and not item.get_closest_marker("medium")


class Share:
    def __init__(self, config):
        root = config.rootpath
        self._commit = git(root, "rev-parse", "--verify", config.getoption("--commit") + "^{commit}").strip()
        changed = git(root, "diff", "--name-only", "--no-renames", "-z", NEWEST, self._commit, "--").split("\0")
        self._files = files_with_long_tests(config)
        self._chosen = choose_files(self._files, set(changed), self._commit)
        self._paths = [root / chosen.file for chosen in self._chosen]
        self._budget_s = config.getoption("--budget")
        self._deadline = None

    def pytest_report_header(self):
        return [
            f"long tests of commit {self._commit}, by its changes since release {NEWEST}:",
            *(f"  {chosen.file}: {chosen.reason}" for chosen in self._chosen),
            f"these are {len(self._chosen)} of {len(self._files)} files; of each, at most {MOST_OF_A_FILE} tests run",
        ]

    def pytest_ignore_collect(self, collection_path):
        if collection_path.match("test_*.py") and collection_path not in self._paths:
            return True
        return None  # False would overrule --ignore

    def pytest_collection_modifyitems(self, config, items):
        long_tests = defaultdict(dict)
        for item in filter(is_long, items):
            long_tests[item.path][item.nodeid] = item
        selected = [
            long_tests[path][test_id]
            for path in self._paths
            for test_id in choose_tests(list(long_tests[path]), self._commit)
        ]
        config.hook.pytest_deselected(items=list(set(items) - set(selected)))
        items[:] = selected

    @pytest.hookimpl(tryfirst=True)  # before the test's fixtures are set up
    def pytest_runtest_setup(self):
        """Count from the first test of this process, so that even a slow collection leaves something to run."""
        if self._deadline is None:
            self._deadline = time.monotonic() + self._budget_s
        elif time.monotonic() >= self._deadline:
            pytest.skip(OVER_BUDGET)

    def pytest_terminal_summary(self, terminalreporter):
        skipped = terminalreporter.stats.get("skipped", [])
        left_out = sum(OVER_BUDGET in report.longreprtext for report in skipped)
        terminalreporter.write_line(f"the budget of {self._budget_s:g} s left out {left_out} of the chosen tests")
        terminalreporter.write_line(f"to repeat this choice: nox -s long_share -- --commit={self._commit}")
