"""What users read and copy imports only public names."""

from __future__ import annotations

import ast
import importlib
import re
import textwrap
from pathlib import Path

import pytest

from tests.support.checkout import ROOT

PAGES = [ROOT / "README.md", *sorted((ROOT / "docs").rglob("*.md"))]
EXAMPLES = sorted((ROOT / "examples").rglob("*.py"))
PUBLIC = {
    "orbit.sdk",
    "orbit.sdk.sync",
    "orbit.sdk.testing",
    "receiver",
    "receiver.celery",
    "receiver.dashboard",
    "receiver.django",
    "receiver.testing",
}


def programs(path: Path) -> list[str]:
    """The Python of a file: all of a module, the code blocks of a page."""
    text = path.read_text()
    if path.suffix == ".py":
        return [text]
    return [
        textwrap.dedent(block) for block in re.findall(r"^ *```python\n(.*?)^ *```", text, re.DOTALL | re.MULTILINE)
    ]


def imported(program: str) -> set[tuple[str, str]]:
    """Each name that a program takes from this project, with its module."""
    found: set[tuple[str, str]] = set()
    for node in ast.walk(ast.parse(program)):
        if isinstance(node, ast.Import):
            found |= {(alias.name, "") for alias in node.names}
        elif isinstance(node, ast.ImportFrom):
            found |= {(node.module or "", alias.name) for alias in node.names}
    return {(module, name) for module, name in found if module.partition(".")[0] in ("orbit", "receiver", "toxiproxy")}


@pytest.mark.parametrize("path", [*PAGES, *EXAMPLES], ids=lambda path: str(path.relative_to(ROOT)))
def test_users_need_only_public_names(path: Path) -> None:
    taken = {one for program in programs(path) for one in imported(program)}
    for module, name in taken:
        assert module in PUBLIC
        assert not name or name in importlib.import_module(module).__all__
