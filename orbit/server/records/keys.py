"""The labels in a task's row."""

from __future__ import annotations

from typing import Any

import msgspec


def labels_of(task: dict[str, Any]) -> dict[str, str]:
    """Return the labels in a task's row."""
    return {} if task["labels"] is None else msgspec.json.decode(task["labels"], type=dict[str, str])
