"""The docstring of each package lists all its modules, and no others."""

import ast
import re

import pytest

from tests.support.checkout import ROOT

PACKAGES = sorted(one.parent for top in ("orbit", "receiver", "toxiproxy") for one in (ROOT / top).rglob("__init__.py"))
FOUND_BY_A_FRAMEWORK = {
    "orbit/server/records/migrations/versions",
    "receiver/django/embedded/migrations",
    "receiver/django/management",
    "receiver/django/management/commands",
    "receiver/django/migrations",
}
LINE = re.compile(r"^(?:  )?(\w+/?(?:, \w+/?)*) {2,}\S", re.MULTILINE)
"""A line of a list has one or more names, and then at least two blanks before what it says of them."""


def listed_in(package):
    docstring = ast.get_docstring(ast.parse((package / "__init__.py").read_text())) or ""
    return {name for names in LINE.findall(docstring) for name in re.findall(r"\w+", names)}


def modules_of(package):
    names = {one.stem for one in package.glob("*.py")} | {one.parent.name for one in package.glob("*/__init__.py")}
    return names - {"__init__", "__main__"}


def needs_list(package):
    path = package.relative_to(ROOT)
    return listed_in(package) or (path.parts[0] != "toxiproxy" and path.as_posix() not in FOUND_BY_A_FRAMEWORK)


@pytest.mark.parametrize("package", list(filter(needs_list, PACKAGES)), ids=lambda one: str(one.relative_to(ROOT)))
def test_a_list_of_modules_is_whole(package):
    assert listed_in(package) == modules_of(package)
