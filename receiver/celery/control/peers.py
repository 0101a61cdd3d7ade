"""Find running workers that would run this application's tasks without our result backend.

Orbit does not say who its workers are, so they are asked by Celery's remote control. Only a running worker answers, so
one that was killed is not counted. But silence proves nothing: a worker may be slow, or have remote control turned off.

The query is Celery's command `registered` with a further argument. Workers of the neighbouring releases use this format
too, so it may only be extended.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Mapping
from typing import Any, Final

METHOD: Final = "registered"
REPLY_TIMEOUT_S: Final = 1.0
"""Celery's default. Each start of a worker with our backend waits this long."""

_MARKER_ARGUMENT: Final = "outbox_backend"
_QUERY_ARGUMENTS: Final = {_MARKER_ARGUMENT: True, "taskinfoitems": ["_"]}
"""`taskinfoitems` names the attributes that Celery appends to each task's name. No task has `_`, so it appends none."""


def find_with_other_backend(celery: Any) -> list[str]:
    """Query all running workers. This blocks, and raises what Celery's `broadcast` raises."""
    return parse_replies(
        celery.control.broadcast(METHOD, _QUERY_ARGUMENTS, reply=True, timeout=REPLY_TIMEOUT_S),
        _application_task_names(celery),
    )


def is_peer_query(method: str, arguments: Mapping[str, Any]) -> bool:
    return method == METHOD and _MARKER_ARGUMENT in arguments


def build_reply(celery: Any, *, has_backend: bool) -> dict[str, object]:
    return {"tasks": sorted(_application_task_names(celery)), "has_backend": has_backend}


def parse_replies(replies: Iterable[Mapping[str, object]], tasks: Collection[str]) -> list[str]:
    """Return the names of the workers without our backend. One with none of these `tasks` is another application's."""
    with_other_backend = set()
    for reply in replies:
        for worker, answer in reply.items():
            match answer:
                case {"has_backend": False, "tasks": list(worker_tasks)} if any(name in tasks for name in worker_tasks):
                    with_other_backend.add(worker)
    return sorted(with_other_backend)


def _application_task_names(celery: Any) -> set[str]:
    return {name for name in celery.tasks if not name.startswith("celery.")}
