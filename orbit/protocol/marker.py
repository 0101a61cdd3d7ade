"""The *marker* of a result that is not its task's own value, but leaves work for the receiver that stores it.

Such a result begins with `{"$exactly_once":"TASK_ID TAG"`. The id keeps a task that returns another task's result from
looking marked. There are two kinds:

- With END_TAG, the task has run, and the result has what must be written with it, such as Celery's states.
- With any other tag, the task has the option `exactly_once`. The result has its payload, and its *body* has yet to run.

Stored results have these texts, so they may never change.
"""

from __future__ import annotations

from typing import Final

KEY: Final = "$exactly_once"
"""Canonical JSON has sorted keys, and this one sorts before a marked result's others."""
END_TAG: Final = "celery-end"

BEFORE_ID: Final = f'{{"{KEY}":"'
END_AFTER_ID: Final = f' {END_TAG}"'


def build(task_id: str, tag: str) -> dict[str, object]:
    """Return a result that has only the marker."""
    return {KEY: f"{task_id} {tag}"}


def tag_of(task_id: str, result: str | None) -> str | None:
    """Return the tag in a task's result, which is canonical JSON, or None if that has no marker."""
    prefix = f"{BEFORE_ID}{task_id} "
    if result is None or not result.startswith(prefix):
        return None
    # A damaged row can end within the tag.
    end = result.find('"', len(prefix))
    return result[len(prefix) : end if end >= 0 else None]


def awaits_body(task_id: str, result: str | None) -> bool:
    """Whether the receiver must call a body for this result."""
    return tag_of(task_id, result) not in {None, END_TAG}


def is_in_value(task_id: str, value: object) -> bool:
    """Whether a task's result has the marker, before it is encoded."""
    return isinstance(value, dict) and str(value.get(KEY)).startswith(task_id)
