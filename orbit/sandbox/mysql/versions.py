"""Find out whether a server is MySQL or MariaDB, and its version. No I/O."""

from __future__ import annotations

import re
from dataclasses import dataclass

from orbit.mysql.checks.profiles import OLDEST_MYSQL

DEFAULT_SERIES = (8, 4)
"""What the sandbox takes from Docker or conda-forge, unless another version is wanted."""
_NUMBER = re.compile(r"(?<![\w.])(\d{1,3})\.(\d{1,3})\.(\d{1,3})")
_PROGRAM = re.compile(r"\bVer\s+(\S+)")


@dataclass(frozen=True, slots=True)
class ServerVersion:
    """The parsed version of a server."""

    text: str
    number: tuple[int, int, int]
    mariadb: bool

    def refusal(self) -> str | None:
        """Why the sandbox cannot use this server, or None if it can."""
        if self.mariadb:
            return f"it is MariaDB {self.text}, which is not MySQL: MySQL {_dotted(OLDEST_MYSQL)} or newer is needed"
        if self.number < OLDEST_MYSQL:
            return f"it is MySQL {self.text}, but {_dotted(OLDEST_MYSQL)} or newer is needed"
        return None


def parse_version(text: str) -> ServerVersion:
    """Parse the answer to `SELECT VERSION()`. Raises ValueError if it contains no version.

    MariaDB's text contains its name. In a greeting, it also begins with `5.5.5-`.
    """
    mariadb = "mariadb" in text.lower()
    found = _NUMBER.search(text.removeprefix("5.5.5-") if mariadb else text)
    if found is None:
        raise ValueError(f"no version number in {text[:80]!r}")
    major, minor, patch = (int(part) for part in found.groups())
    return ServerVersion(text, (major, minor, patch), mariadb)


def parse_program_version(output: str) -> ServerVersion:
    """Parse the output of `mysqld --version`. Raises ValueError if it contains no version.

    MySQL prints `mysqld  Ver 8.4.3 for Linux on x86_64 (MySQL Community Server - GPL)`, MariaDB
    `mysqld  Ver 10.11.6-MariaDB-0+deb12u1 for debian-linux-gnu on x86_64 (Debian 12)`.
    """
    found = _PROGRAM.search(output)
    if found is None:
        raise ValueError(f"no `Ver` in {output[:80]!r}")
    return parse_version(found.group(1))


def version_to_download(wanted: tuple[int, ...]) -> str:
    """Return the version to download for these first numbers of a version. Raises ValueError if it is too old."""
    if wanted == DEFAULT_SERIES[: len(wanted)]:
        return _dotted(DEFAULT_SERIES)
    if wanted < OLDEST_MYSQL[: len(wanted)]:
        raise ValueError(f"MySQL {_dotted(OLDEST_MYSQL)} or newer is needed")
    # What works on the oldest supported release of 8.0 also works on the later ones.
    return _dotted(OLDEST_MYSQL if wanted == OLDEST_MYSQL[:2] else wanted)


def _dotted(number: tuple[int, ...]) -> str:
    return ".".join(map(str, number))
