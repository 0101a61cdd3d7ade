"""Decide which of the ways to get a MySQL server to try, and in which order. No I/O."""

from __future__ import annotations

from dataclasses import dataclass
from enum import Enum
from itertools import takewhile
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from collections.abc import Mapping

DSN_VARIABLE = "ORBIT_SANDBOX_MYSQL_DSN"
VERSION_VARIABLE = "ORBIT_SANDBOX_MYSQL_VERSION"


class ServerSource(Enum):
    """The ways, in the order in which they are tried. The values are their names in messages."""

    ENVIRONMENT = f"the server in {DSN_VARIABLE}"
    DOCKER = "a Docker container"
    PATH = "mysqld on the PATH"
    DEBIAN = "mysql-server-core, downloaded with apt"
    CONDA = "mysql-server, downloaded from conda-forge"


@dataclass(frozen=True, slots=True)
class Finding:
    """The result of checking one way: whether it is usable, and the reason."""

    usable: bool
    says: str


@dataclass(frozen=True, slots=True)
class Plan:
    """The ways to try, in order, and the reasons against the others."""

    candidates: tuple[ServerSource, ...]
    refused: Mapping[ServerSource, str]


def plan(findings: Mapping[ServerSource, Finding]) -> Plan:
    """Choose the usable ways, in order.

    If there is a DSN in the environment, it is the only choice. Otherwise, a typing error in it could silently run the
    tests on another server.
    """
    if ServerSource.ENVIRONMENT in findings and findings[ServerSource.ENVIRONMENT].usable:
        return Plan((ServerSource.ENVIRONMENT,), {})
    return Plan(
        tuple(way for way in ServerSource if way in findings and findings[way].usable),
        {way: finding.says for way, finding in findings.items() if not finding.usable},
    )


def passed_over(said: Mapping[ServerSource, str], taken: ServerSource) -> tuple[str, ...]:
    """Return each way before `taken` with its reason. A DSN is left out, because there is no fallback from it."""
    preferred = takewhile(lambda way: way is not taken, ServerSource)
    return tuple(f"{way.value}: {said[way]}" for way in preferred if way is not ServerSource.ENVIRONMENT)


def report(said: Mapping[ServerSource, str], command: str | None = None) -> str:
    """Return the error message if no way works: each way with its reason, then the command that helps."""
    lines = [f"  {way.value}: {said[way]}" for way in ServerSource if way in said]
    if command is not None:
        lines += ["run this, then try again:", f"  {command}"]
    return "no MySQL server available; all ways failed:\n" + "\n".join(lines)
