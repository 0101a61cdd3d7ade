"""No link in a page is broken, and the index of the manual has every page."""

from __future__ import annotations

import re
from pathlib import Path

import pytest
import yaml

from tests.support.checkout import ROOT

DOCS = ROOT / "docs"
PAGES = sorted([*ROOT.glob("*.md"), ROOT / "toxiproxy/README.md", *DOCS.rglob("*.md")])


def links(page: Path) -> list[str]:
    """The targets of a page's links to files of this repository, and to headings."""
    text = re.sub(r"^```.*?^```$", "", page.read_text(), flags=re.DOTALL | re.MULTILINE)
    return [target for target in re.findall(r"\]\(([^)\s]+)\)", text) if "://" not in target]


def anchors(page: Path) -> set[str]:
    """The anchors that GitHub gives to a page's headings."""
    headings = re.findall(r"^#+ (.+)$", page.read_text(), re.MULTILINE)
    return {re.sub(r"[^\w\- ]", "", heading.lower()).replace(" ", "-") for heading in headings}


@pytest.mark.parametrize("page", PAGES, ids=lambda page: str(page.relative_to(ROOT)))
def test_every_link_leads_somewhere(page: Path) -> None:
    for target in links(page):
        path, _, anchor = target.partition("#")
        file = (page.parent / path).resolve() if path else page
        assert file.exists(), target
        assert not anchor or anchor in anchors(file), target


def test_the_index_has_every_page() -> None:
    assert {str(page.relative_to(DOCS)) for page in DOCS.rglob("*.md")} - set(links(DOCS / "README.md")) == {
        "README.md"
    }


def test_every_alert_leads_to_its_own_section() -> None:
    groups = yaml.safe_load((DOCS / "monitoring/alerts.yml").read_text())["groups"]
    for rule in (rule for group in groups for rule in group["rules"]):
        path, _, anchor = rule["annotations"]["runbook_url"].partition("#")
        assert anchor == rule["alert"].lower()
        assert anchor in anchors(ROOT / path), rule["alert"]
