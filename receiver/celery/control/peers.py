"""Ask the running workers which of them would run our tasks without our result backend.

Orbit does not tell who its workers are, so they are asked by remote control. Only a running worker answers, so one that
was killed counts for nothing. But silence proves nothing: a worker may be slow, or have no remote control.

The question is Celery's `registered` with a further argument. A worker of 0.6.0 ignores that and lists its tasks, so
one reply says both what a worker runs and which release it has. Running workers answer it, so its form may only grow.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Mapping
from typing import Any, Final, NamedTuple

METHOD: Final = "registered"
REPLY_TIMEOUT_S: Final = 1.0
"""Celery's default. Each start with our backend waits so long."""

_MARKER_ARGUMENT: Final = "outbox_backend"
_QUERY_ARGUMENTS: Final = {_MARKER_ARGUMENT: True, "taskinfoitems": ["_"]}
"""No task has this attribute, so Celery adds nothing to the names."""


class IncompatibleWorkers(NamedTuple):
    """The names of the workers that have one of our tasks, but not our backend. `old` ones have release 0.6.0."""

    old: list[str]
    with_other_backend: list[str]


def find_incompatible_workers(celery: Any) -> IncompatibleWorkers:
    """This blocks, and raises what Celery's `broadcast` raises."""
    return parse_replies(
        celery.control.broadcast(METHOD, _QUERY_ARGUMENTS, reply=True, timeout=REPLY_TIMEOUT_S),
        _application_task_names(celery),
    )


def is_peer_query(method: str, arguments: Mapping[str, Any]) -> bool:
    """Whether a command comes from `ask`."""
    return method == METHOD and _MARKER_ARGUMENT in arguments


def build_reply(celery: Any, *, has_backend: bool) -> dict[str, object]:
    """Return a worker's reply."""
    return {"tasks": sorted(_application_task_names(celery)), "has_backend": has_backend}


def parse_replies(replies: Iterable[Mapping[str, object]], tasks: Collection[str]) -> IncompatibleWorkers:
    """Read the replies. A worker without any of these tasks belongs to another application. No I/O."""
    old, with_other_backend = set(), set()
    for reply in replies:
        for name, said in reply.items():
            match said:
                case list(theirs) if any(one in tasks for one in theirs):
                    old.add(name)
                case {"has_backend": False, "tasks": list(theirs)} if any(one in tasks for one in theirs):
                    with_other_backend.add(name)
    return IncompatibleWorkers(sorted(old), sorted(with_other_backend))


def _application_task_names(celery: Any) -> set[str]:
    return {name for name in celery.tasks if not name.startswith("celery.")}
