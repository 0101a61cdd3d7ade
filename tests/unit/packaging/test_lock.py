"""requirements.lock has everything that pyproject.toml asks for, each with its hashes, from no particular host."""

from __future__ import annotations

import re
import tomllib

from packaging.requirements import Requirement
from packaging.utils import canonicalize_name

from tests.support.checkout import ROOT

LOCK = (ROOT / "requirements.lock").read_text()
PROJECT = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]
ENTRIES = re.split(r"\n(?=\S)", LOCK.strip())


def test_every_entry_is_one_version_with_hashes_and_no_address() -> None:
    entry = re.compile(r"[a-z0-9-]+==\S+( ; .+)?( \\\n    --hash=sha256:[0-9a-f]{64})+")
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
