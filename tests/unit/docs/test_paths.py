"""Every file, folder and module that a page names exists."""

from __future__ import annotations

import re
from pathlib import Path

import pytest

from tests.support.checkout import ROOT

PAGES = sorted([*ROOT.glob("*.md"), ROOT / "toxiproxy/README.md", *(ROOT / "docs").rglob("*.md")])
FOLDERS = {path.name for path in ROOT.iterdir() if path.is_dir() and not path.name.startswith(".")}


def paths(text: str) -> set[str]:
    """What looks like a path of this repository, in a sentence, a table or a code block; `*` stands for any name."""
    found = re.findall(r"(?<![\w./-])([a-z]\w*(?:/[\w*.-]+)+/?)", text)
    return {one.rstrip(".") for one in found if one.partition("/")[0] in FOLDERS}


def modules(text: str) -> set[str]:
    """Names such as `orbit.sdk.runner` in backticks. One that ends in `.*` stands for loggers."""
    return set(re.findall(r"`((?:orbit|receiver|toxiproxy)(?:\.\w+)++)(?!\.\*)", text))


def has_module(name: str) -> bool:
    """Whether a dotted name is a package, a module, or a name that one of them defines."""
    parts = name.split(".")
    for length in range(len(parts), 0, -1):
        path = ROOT.joinpath(*parts[:length])
        source = path / "__init__.py" if path.is_dir() else path.with_suffix(".py")
        if source.is_file():
            return all(re.search(rf"\b{word}\b", source.read_text()) for word in parts[length:])
    return False


@pytest.mark.parametrize("page", PAGES, ids=lambda page: str(page.relative_to(ROOT)))
def test_what_a_page_names_exists(page: Path) -> None:
    text = page.read_text()
    assert [path for path in sorted(paths(text)) if not list(ROOT.glob(path.rstrip("/")))] == []
    assert [name for name in sorted(modules(text)) if not has_module(name)] == []


def test_paths_are_found_in_every_form() -> None:
    text = "`orbit/sdk/http/` (or tests/unit/docs/test_*.py), `.venv/bin`, https://example.com/docs/x. docs/http.md."
    assert paths(text) == {"orbit/sdk/http/", "tests/unit/docs/test_*.py", "docs/http.md"}
    assert has_module("orbit.sdk.runner.rules.room")
    assert not has_module("orbit.sdk.runner_rules")
