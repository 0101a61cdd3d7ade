"""What one id of Celery stands for. The conventions of `tasks` hold here too."""

from __future__ import annotations

from msgspec import UNSET, Struct, UnsetType

from orbit.protocol.http.tasks import Id, TaskSummary


class CeleryCall(Struct, frozen=True, kw_only=True, omit_defaults=True):
    """A call as Celery's message describes it. The arguments are absent if they could reveal what a sender hid."""

    name: str = ""
    queue_name: str = ""
    argsrepr: str = ""
    kwargsrepr: str = ""
    retries: int = 0


class CeleryFailure(Struct, frozen=True, kw_only=True, omit_defaults=True):
    """An exception of the task `task_id`. Some stored reports have no message and no traceback."""

    task_id: Id
    exception: str
    message: str = ""
    traceback: str = ""


class CeleryHistory(Struct, frozen=True, kw_only=True, omit_defaults=True):
    """GET /v1/celery-history: the newest tasks with one id of Celery, oldest first. For an unknown id, there are none.

    `has_earlier` says that older ones are left out. `failure` is the last exception.
    """

    celery_id: str
    tasks: list[TaskSummary]
    call: CeleryCall
    has_earlier: bool = False
    failure: CeleryFailure | UnsetType = UNSET
