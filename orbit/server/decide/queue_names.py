"""The rules for the queues into which an application divides the tasks of one queue of Orbit, such as Celery's.

A task does not have such a name. Workers say which kinds of tasks belong to each. No I/O.
"""

from __future__ import annotations

import json
from collections.abc import Collection, Iterable, Mapping
from typing import TYPE_CHECKING, Final, TypeAlias

from orbit.protocol.celery import ANNOUNCEMENTS, PAYLOAD_VERSION

if TYPE_CHECKING:
    from orbit.protocol.worker.frames import NamedQueue
    from orbit.server.decide.backlog import Kind

KindsByName: TypeAlias = Mapping[str, Collection["Kind"]]

REMEMBERED_BYTES: Final = 256 * 1024
"""What earlier workers have described is forgotten when the stored text would be larger."""
_MEMBERS: Final = ("handler", "handler_version", "payload_version")


def described(queues: Iterable[NamedQueue]) -> KindsByName:
    """Return the kinds in a worker's description."""
    by_name: dict[str, set[Kind]] = {}
    for queue in queues:
        kinds = (
            (capability.handler, capability.handler_version, capability.payload_version)
            for capability in queue.capabilities
        )
        by_name.setdefault(queue.name, set()).update(kinds)
    return by_name


def stored(text: str | None) -> KindsByName:
    """Read the column `kinds_by_name`."""
    by_name: dict[str, list[dict[str, str]]] = json.loads(text or "{}")
    return {
        name: {(kind["handler"], kind["handler_version"], kind["payload_version"]) for kind in kinds}
        for name, kinds in by_name.items()
    }


def paused_in(text: str | None) -> list[str]:
    """Read the column `paused_names`."""
    return list(json.loads(text or "[]"))


def merged(text: str | None, newest: KindsByName) -> str:
    """Return the column `kinds_by_name` after a worker has started.

    Kinds that it does not know keep their name, because their tasks and other programs' workers may still be there.
    """
    moved = {kind for kinds in newest.values() for kind in kinds}
    both = {name: set(kinds) - moved for name, kinds in stored(text).items()}
    for name, kinds in newest.items():
        both.setdefault(name, set()).update(kinds)
    whole = _text(both)
    return whole if len(whole.encode()) <= REMEMBERED_BYTES else _text(newest)


def held_back(kinds_by_name: KindsByName, paused_names: Iterable[str]) -> frozenset[Kind]:
    """Return the kinds that a pause of these names keeps from workers."""
    return frozenset(kind for name in paused_names for kind in kinds_by_name.get(name, ()) if can_be_paused(kind))


def can_be_paused(kind: Kind) -> bool:
    """Celery's announcements go on, so that Celery learns of the tasks that a person cancels during the pause."""
    handler, _, payload_version = kind
    return not (handler in ANNOUNCEMENTS and payload_version == PAYLOAD_VERSION)


def _text(kinds_by_name: KindsByName) -> str:
    """The same kinds always give the same text, so that a restart writes nothing."""
    by_name = {
        name: [dict(zip(_MEMBERS, kind, strict=True)) for kind in sorted(kinds)]
        for name, kinds in sorted(kinds_by_name.items())
        if kinds
    }
    return json.dumps(by_name, ensure_ascii=False, separators=(",", ":"))
