"""tests/promises.toml has a test for each guarantee, and names only promises and tests that exist."""

import re

import pytest

from tests.support.checkout import ROOT
from tests.support.promises import COLLECTED, NAMES, PROMISES, file_of, matches

GUARANTEES = "docs/reference/guarantees.md"


def in_one_line(text):
    return " ".join(text.split())


def section(title):
    return (ROOT / GUARANTEES).read_text().split(f"\n## {title}\n")[1].split("\n## ")[0]


def test_each_guarantee_and_each_fault_has_a_test():
    _, *guarantees = re.split(r"^(?:- |### )", section("What it guarantees"), flags=re.MULTILINE)
    _header, _rule, *faults = re.findall(r"^\| (.*?) \|", section("Tests"), re.MULTILINE)
    guarded = [quote for quote, names in PROMISES[GUARANTEES].items() if names]
    assert guarantees
    assert faults
    unguarded = [text for text in map(in_one_line, guarantees + faults) if not any(quote in text for quote in guarded)]
    assert unguarded == [], "name a test for each of these in tests/promises.toml"


@pytest.mark.parametrize("page", PROMISES)
def test_each_quote_is_on_its_page(page):
    text = in_one_line((ROOT / page).read_text())
    assert [quote for quote in PROMISES[page] if quote not in text] == [], "update these in tests/promises.toml"


def test_each_named_test_exists(pytestconfig):
    """A test's cases are only known if its whole file is collected, as in `make test`."""
    collected = [] if "::" in "".join(pytestconfig.args) else pytestconfig.stash[COLLECTED]
    collected_files = set(map(file_of, collected))

    def exists(name):
        file = file_of(name)
        if file in collected_files:
            return any(matches(name, test_id) for test_id in collected)
        functions = re.findall(r"^(?:async )?def (test_\w+)", (ROOT / file).read_text(), re.MULTILINE)
        return any(matches(name.partition("[")[0], f"{file}::{function}") for function in functions)

    assert [name for name in NAMES if not exists(name)] == [], "update these in tests/promises.toml"
