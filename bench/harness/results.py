"""The saved results. Rounds of the same code, machine and settings add up, and any other run replaces them.

So a figure is the median of all runs, and repeating a run cannot bring out the best one.
"""

from __future__ import annotations

import json
from typing import TYPE_CHECKING, Any, Final

if TYPE_CHECKING:
    from collections.abc import Mapping
    from pathlib import Path

_IDENTITY: Final = ("code", "cpu", "cores", "memory_gib", "kernel", "python")


class ResultFile:
    """The file of one benchmark, to which one run adds its cases."""

    def __init__(self, path: Path, machine: Mapping[str, Any], scale: float) -> None:
        self._path = path
        self._machine = dict(machine)
        self._scale = scale
        self._content: dict[str, Any] | None = None

    def add(self, result: Mapping[str, Any], setup: Mapping[str, str]) -> None:
        """Save the rounds of one case at once, so that a later failure does not lose them."""
        if self._content is None:
            self._content = self._begin(setup)
        self._content["setup"] |= setup
        results = self._content["results"]
        if earlier := next((saved for saved in results if saved["case"] == result["case"]), None):
            earlier["samples"] = {role: earlier["samples"][role] + new for role, new in result["samples"].items()}
        else:
            results.append(dict(result))
        self._path.parent.mkdir(parents=True, exist_ok=True)
        self._path.write_text(json.dumps(self._content, indent=1) + "\n")

    def _begin(self, setup: Mapping[str, str]) -> dict[str, Any]:
        """Return the saved content if this run continues it, and otherwise an empty one."""
        content: dict[str, Any] = {"machine": self._machine, "setup": {}, "scale": self._scale, "results": []}
        if self._path.exists() and self._continues(saved := json.loads(self._path.read_text()), setup):
            busy = max(saved["machine"]["busy_before"], self._machine["busy_before"])
            content |= saved | {"machine": self._machine | {"busy_before": busy}}
        return content

    def _continues(self, saved: Mapping[str, Any], setup: Mapping[str, str]) -> bool:
        return (
            saved["scale"] == self._scale
            and all(saved["machine"].get(name) == self._machine[name] for name in _IDENTITY)
            and all(saved["setup"].get(name, settings) == settings for name, settings in setup.items())
        )
