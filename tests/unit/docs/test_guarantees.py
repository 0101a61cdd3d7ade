"""The pages of faults: every row names a test, and every test exists."""

from __future__ import annotations

import re
from typing import Final

import pytest

from tests.support.checkout import ROOT

PAGES: Final = {name: (ROOT / name).read_text().split("## Tests") for name in ("tests/faults/README.md",)}
NAMED: Final = sorted(
    {one for _, tests in PAGES.values() for one in re.findall(r"`(tests/[\w/]+\.py)(?:::(\w+))?`", tests)}
)


@pytest.mark.parametrize("page", PAGES)
def test_every_fault_has_a_test(page: str) -> None:
    faults, tests = PAGES[page]
    numbers = [int(number) for number in re.findall(r"^\| (\d+) \|", faults, re.MULTILINE)]

    assert numbers == list(range(1, len(numbers) + 1))
    assert [int(number) for number in re.findall(r"^\| (\d+) \| `tests/", tests, re.MULTILINE)] == numbers


@pytest.mark.parametrize(("path", "name"), NAMED)
def test_a_named_test_exists(path: str, name: str) -> None:
    text = (ROOT / path).read_text()

    assert not name or re.search(rf"^(async )?def {name}\(", text, re.MULTILINE)
