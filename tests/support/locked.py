"""Print the entries of requirements.lock that the arguments need, such as `result-inbox[web]`.

pip cannot do this with the lock file as a constraint, because with hashes it refuses any requirement that is not
pinned itself. So this follows the file's `# via` comments. It runs before any package is installed.
"""

from __future__ import annotations

import re
import sys
import tomllib
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
PROJECT = tomllib.loads((ROOT / "pyproject.toml").read_text(encoding="utf-8"))["project"]


def package_name(requirement: str) -> str:
    """Return the package's name as the lock file spells it."""
    name = re.split(r"[^\w.-]", requirement)[0]
    return re.sub(r"[-_.]+", "-", name).lower()


def direct_packages(requirements: list[str]) -> set[str]:
    """Return the names of these requirements, with this project replaced by what it and its given extras require."""
    names = set()
    for requirement in requirements:
        if package_name(requirement) != PROJECT["name"]:
            names.add(package_name(requirement))
            continue
        names |= direct_packages(PROJECT["dependencies"])
        for extra in re.findall(r"[\w-]+", requirement.partition("[")[2]):
            names |= direct_packages(PROJECT["optional-dependencies"][extra])
    return names


def required_by(entry: str) -> set[str]:
    return set(entry.partition("# via")[2].replace("#", " ").split())


def locked_entries(requirements: list[str]) -> list[str]:
    lock = (ROOT / "requirements.lock").read_text(encoding="utf-8")
    entries = re.split(r"\n(?=\S)", lock.strip())
    needed = direct_packages(requirements)
    if missing := needed - {package_name(entry) for entry in entries}:
        sys.exit(f"requirements.lock lacks {', '.join(sorted(missing))}; CONTRIBUTING.md says how to update it")
    while indirect := {package_name(entry) for entry in entries if required_by(entry) & needed} - needed:
        needed |= indirect
    return [entry for entry in entries if package_name(entry) in needed]


if __name__ == "__main__":
    sys.stdout.writelines(f"{entry}\n" for entry in locked_entries(sys.argv[1:]))
