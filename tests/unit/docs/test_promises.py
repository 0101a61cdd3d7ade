"""tests/promises.toml has a test for each guarantee, and names only promises that exist and tests that CI runs."""

import json
import re
import subprocess
import sys
import tomllib

import pytest

from tests.support.checkout import ROOT

PROMISES = tomllib.loads((ROOT / "tests/promises.toml").read_text())
GUARANTEES = "docs/reference/guarantees.md"
PAGES_WITH_GUARANTEES = sorted(
    {GUARANTEES}
    | {str(page.relative_to(ROOT)) for page in ROOT.glob("docs/**/*.md") if "## What it guarantees" in page.read_text()}
)
FOLDERS_OF_CI = tuple(f"tests/{name}/" for name in ("unit", "contract", "integration", "faults", "compat", "plugins"))
# In a process of its own, because this one may not have collected the named files.
COLLECT = """
import json, sys, pytest

class Lists:
    selected, deselected = [], []

    def pytest_deselected(self, items):
        self.deselected += [item.nodeid for item in items]

    def pytest_collection_finish(self, session):
        self.selected += [item.nodeid for item in session.items]

code = pytest.main(sys.argv[1:], plugins=[Lists()])
print(json.dumps([Lists.selected, Lists.deselected]))
sys.exit(code)
"""


def in_one_line(text):
    return " ".join(text.split())


def section(page, title):
    return (ROOT / page).read_text().split(f"\n## {title}\n")[1].split("\n## ")[0]


def without_a_test(page, promises):
    guarded = [quote for quote, names in PROMISES[page].items() if names]
    return [text for text in map(in_one_line, promises) if not any(quote in text for quote in guarded)]


@pytest.mark.parametrize("page", PAGES_WITH_GUARANTEES)
def test_each_guarantee_has_a_test(page):
    _, *guarantees = re.split(r"^- ", section(page, "What it guarantees"), flags=re.MULTILINE)
    assert guarantees
    assert without_a_test(page, guarantees) == [], "name a test for each of these in tests/promises.toml"


def test_each_fault_has_a_test():
    _header, _rule, *faults = re.findall(r"^\| (.*?) \|", section(GUARANTEES, "Tests"), re.MULTILINE)
    assert faults
    assert without_a_test(GUARANTEES, faults) == [], "name a test for each of these in tests/promises.toml"


@pytest.mark.parametrize("page", PROMISES)
def test_each_quote_is_on_its_page(page):
    text = in_one_line((ROOT / page).read_text())
    assert [quote for quote in PROMISES[page] if quote not in text] == [], "update these in tests/promises.toml"


def matches(name, test_id):
    if name.endswith("*"):
        return test_id.startswith(name[:-1])
    return name in (test_id, test_id.partition("[")[0])


@pytest.mark.medium
def test_ci_runs_each_named_test():
    names = [name for page in PROMISES.values() for names in page.values() for name in names]
    files = sorted({name.partition("::")[0] for name in names})
    command = [sys.executable, "-c", COLLECT, "--collect-only", "-m", "medium or not long", *files]
    collected = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=False)
    assert collected.returncode == 0, collected.stdout + collected.stderr
    selected, deselected = json.loads(collected.stdout.splitlines()[-1])

    missing = [name for name in names if not any(matches(name, test_id) for test_id in selected + deselected)]
    assert missing == [], "update these in tests/promises.toml"
    left_out = [test_id for test_id in deselected if any(matches(name, test_id) for name in names)]
    assert left_out == [], "mark these as medium"
    assert [file for file in files if not file.startswith(FOLDERS_OF_CI)] == []
