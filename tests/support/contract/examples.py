"""Examples of a page, compared with what a real node says: ids and times differ, everything else is the same."""

from __future__ import annotations

import re
from typing import Any, Final

from orbit.protocol.errors import InvalidValue
from orbit.protocol.json.values import parse_time
from orbit.protocol.version import VERSION

_FRESH: Final = re.compile(r"[0-9a-f]{32}|[A-Za-z0-9_-]{43}")
"""Ids and secrets."""
_VERSION_ON_PAGES = "0.14.0"


class Names:
    """Which real id or secret stands for which one of the page."""

    def __init__(self, known: dict[str, str]) -> None:
        self._real = {_VERSION_ON_PAGES: VERSION, **known}

    def real(self, said: Any) -> Any:
        """Return a value of the page with the real ids and secrets."""
        if isinstance(said, dict):
            return {name: self.real(value) for name, value in said.items()}
        if isinstance(said, list):
            return [self.real(one) for one in said]
        return self._real.get(said, said) if isinstance(said, str) else said

    def text(self, said: str) -> str:
        """Return a text of the page, such as a path, with the real ids in it."""
        return re.sub(r"[0-9a-f]{32}", lambda found: self._real.get(found[0], found[0]), said)

    def compare(self, said: Any, got: Any, where: str = "") -> None:
        """Assert that a node's answer is that of the page, and learn the ids and secrets that are new in it."""
        if isinstance(said, dict) and isinstance(got, dict):
            assert said.keys() == got.keys(), f"{where}: {sorted(said.keys() ^ got.keys())} differ"
            for name, value in said.items():
                self.compare(value, got[name], f"{where}/{name}")
        elif isinstance(said, list) and isinstance(got, list):
            assert len(said) == len(got), where
            for place, value in enumerate(said):
                self.compare(value, got[place], f"{where}/{place}")
        elif _is_time(said):
            assert _is_time(got), where
        elif isinstance(said, str) and _FRESH.fullmatch(said):
            assert _FRESH.fullmatch(got), where
            assert self._real.setdefault(said, got) == got, where
        else:
            assert self.real(said) == got, where


def _is_time(value: Any) -> bool:
    try:
        parse_time(value, "")
    except InvalidValue:
        return False
    return True
