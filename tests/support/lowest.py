"""For `nox -s lowest`: `--write` the lower bounds of pyproject.toml to a file of constraints, or `--check` them.

It is also a plugin of pytest for that run.
"""

from __future__ import annotations

import sys
import tomllib
from functools import partialmethod
from importlib import metadata
from pathlib import Path

from click.testing import CliRunner
from packaging.requirements import Requirement
from packaging.version import Version

from tests.support.checkout import ROOT

FOR_DEVELOPERS = {"dev", "fuzz", "bench"}


def bounds() -> dict[str, Version]:
    """The lowest version of everything that users install, with any extra.

    Raises ValueError if a requirement has none.
    """
    project = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]
    extras = [group for name, group in project["optional-dependencies"].items() if name not in FOR_DEVELOPERS]
    found = {}
    for requirement in (Requirement(text) for group in (project["dependencies"], *extras) for text in group):
        if requirement.name != project["name"]:
            (bound,) = (Version(clause.version) for clause in requirement.specifier if clause.operator == ">=")
            found[requirement.name] = min(bound, found.get(requirement.name, bound))
    return found


def pytest_configure() -> None:
    """Keep stderr apart from stdout, as click does by itself since 8.2."""
    CliRunner.__init__ = partialmethod(CliRunner.__init__, mix_stderr=False)


if __name__ == "__main__":
    if sys.argv[1:] == ["--check"]:
        others = {name: used for name, bound in bounds().items() if Version(used := metadata.version(name)) != bound}
        sys.exit(f"not the lowest versions: {others}" if others else 0)
    _write, file = sys.argv[1:]
    Path(file).write_text("".join(f"{name}=={bound}\n" for name, bound in bounds().items()))
