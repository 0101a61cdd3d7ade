"""What a credential may do, and how a person grants it."""

from __future__ import annotations

from enum import StrEnum
from types import MappingProxyType
from typing import Final

from msgspec import Struct


class Permission(StrEnum):
    """The permissions of a credential. They are only for the credential's queue."""

    TASKS_SUBMIT = "tasks:submit"
    TASKS_READ = "tasks:read"
    TASKS_CANCEL = "tasks:cancel"
    TASKS_MANAGE = "tasks:manage"
    EVENTS_READ = "events:read"
    EVENTS_CONSUME = "events:consume"
    EVENTS_MANAGE = "events:manage"
    WORKERS_CONNECT = "workers:connect"
    WORKERS_CONSUME = "workers:consume"
    QUEUES_MANAGE = "queues:manage"
    SCHEDULES_MANAGE = "schedules:manage"


class Permissions(Struct, frozen=True, kw_only=True):
    """GET /v1/permissions: those of the credential that asks, in alphabetical order, and the node's release."""

    permissions: list[str]
    version: str | None = None
    """Nodes up to 0.13.0 send none."""


GRANTED_BY: Final = MappingProxyType(
    {
        "--event-access": (Permission.EVENTS_READ, Permission.EVENTS_CONSUME, Permission.EVENTS_MANAGE),
        "--worker-access": (Permission.WORKERS_CONNECT, Permission.WORKERS_CONSUME),
        "--queue-access": (Permission.QUEUES_MANAGE,),
        "--task-access": (Permission.TASKS_MANAGE,),
        "--schedule-access": (Permission.SCHEDULES_MANAGE,),
    }
)
"""The options of `orbit-admin`. A new credential has the other permissions unless `--permission` is used."""


def with_option(permission: Permission) -> str:
    """Return the name of a permission with the option of `orbit-admin` that grants it."""
    options = (option for option, granted in GRANTED_BY.items() if permission in granted)
    return f"{permission} ({next(options, f'--permission {permission}')})"
