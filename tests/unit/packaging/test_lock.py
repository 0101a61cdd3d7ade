"""requirements.lock has everything that pyproject.toml asks for, each with its hashes, from no particular host."""

from __future__ import annotations

import re
import tomllib

import pytest
from packaging.requirements import Requirement
from packaging.utils import canonicalize_name

from tests.support.checkout import ROOT
from tests.support.locked import locked_entries, package_name

LOCK = (ROOT / "requirements.lock").read_text()
PROJECT = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]
ENTRIES = re.split(r"\n(?=\S)", LOCK.strip())


def test_every_entry_is_one_version_with_hashes_and_no_address() -> None:
    entry = re.compile(r"[a-z0-9-]+==\S+( ; .+)?( \\\n    --hash=sha256:[0-9a-f]{64})+(\n    # [a-z0-9 ().-]+)+")
    assert len(ENTRIES) > 50
    assert [one.splitlines()[0] for one in ENTRIES if not entry.fullmatch(one)] == []


def test_every_requirement_is_locked_to_a_version_that_it_allows() -> None:
    locked = dict(one.split()[0].split("==") for one in ENTRIES)
    # These two extras have environments of their own, in noxfile.py.
    extras = [
        requirements for name, requirements in PROJECT["optional-dependencies"].items() if name not in {"bench", "fuzz"}
    ]
    groups = (PROJECT["dependencies"], *extras)
    asked = [Requirement(one) for group in groups for one in group]
    missing = [
        str(one)
        for one in asked
        if one.name != "result-inbox" and not one.specifier.contains(locked.get(canonicalize_name(one.name), "0"))
    ]
    assert len(asked) > 20
    assert missing == []


def test_the_extra_dev_needs_every_entry() -> None:
    assert locked_entries(["result-inbox[dev]"]) == ENTRIES


def test_the_sandbox_needs_no_tool_for_development() -> None:
    names = {package_name(entry) for entry in locked_entries(["result-inbox[sandbox]"])}
    assert names >= {"pymysql", "jinja2", "testcontainers", "urllib3"}
    assert names.isdisjoint({"ruff", "mypy", "pytest", "nox", "playwright", "django", "celery"})


def test_a_package_that_is_not_locked_is_named() -> None:
    with pytest.raises(SystemExit, match="lacks atheris"):
        locked_entries(["result-inbox[fuzz]"])
