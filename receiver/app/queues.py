"""Parse and check queue names, such as "mail", by which a worker process chooses the tasks that it runs.

Orbit has no field for these names, so a worker registers only the handlers of the tasks in its queues.
"""

from __future__ import annotations

import hashlib
import re
from collections.abc import Collection, Iterable
from enum import Enum
from typing import Final

from orbit.protocol.encrypted import plain_version
from orbit.sdk.errors import InvalidConfiguration
from orbit.sdk.usercode.standins import plain

DEFAULT_QUEUE: Final = "default"
UNKNOWN_QUEUE: Final = "(unknown)"
"""The queue name for tasks that this app does not define. Starting more of its workers would not help those."""


def parse_queue_name(value: object) -> str:
    """Read the option `queue_name`. Raises InvalidConfiguration."""
    if value is None:
        return DEFAULT_QUEUE
    name = _to_text(value, "queue_name").strip()
    if not name or "," in name or not name.isprintable():
        raise InvalidConfiguration(f'queue_name: must be one printable name without a comma, such as "mail": {name!r}')
    return name


def parse_queue_names(value: object) -> tuple[str, ...]:
    """Read the queues of a process: a text with commas, or several such texts. Raises InvalidConfiguration."""
    value = plain(value)  # resolves an object that stands for a value, such as a lazy string of Django
    texts = value if isinstance(value, Iterable) and not isinstance(value, str | bytes) else [value]
    names = dict.fromkeys(name.strip() for text in texts for name in _to_text(text, "queues").split(","))
    names.pop("", None)
    if not names:
        raise InvalidConfiguration("queues: name at least one, as in mail,default")
    return tuple(names)


def version_for_queue(queue_name: str) -> str:
    """Return a handler version that encodes a queue name, for a handler that is registered once for each queue.

    If one handler runs the tasks of several queues, the version decides which workers get a task. A name that is too
    long for a version, or has other characters than a version allows, is hashed.

    Stored tasks have these versions, so they may never change. The default queue has v1, as do the tasks of all
    queues that were stored up to 0.4.0.
    """
    if queue_name == DEFAULT_QUEUE:
        return "v1"
    if re.fullmatch(r"[A-Za-z0-9._-]{1,58}", queue_name):
        return f"queue.{queue_name}"
    return f"queue-{hashlib.sha256(queue_name.encode()).hexdigest()[:32]}"


def queue_name_in_version(version: str) -> str | None:
    """Return the queue name in a version of `version_for_queue`, or None if it is the default queue or a hash."""
    version = plain_version(version)  # without the id of the encryption key, which an encrypted task's version has
    return version.removeprefix("queue.") if version.startswith("queue.") else None


def check_queues_exist(requested: Iterable[str], known: Collection[str]) -> None:
    """Raise InvalidConfiguration for a queue that no task has, because the tasks that were meant would just wait."""
    for name in requested:
        if name not in known:
            listed = ", ".join(sorted(known))
            raise InvalidConfiguration(f"queues: no task has the queue_name {name!r}; the app's queues are: {listed}")


def _to_text(value: object, option: str) -> str:
    text = plain(value.value if isinstance(value, Enum) else value)
    if not isinstance(text, str):
        raise InvalidConfiguration(f'{option}: needs a str, such as "mail", not {type(text).__name__}')
    return text
