"""The workers of a queue, as they have described themselves. The conventions of `tasks` hold here too."""

from __future__ import annotations

from msgspec import Struct

from orbit.protocol.http.tasks import HandlerName, Id, Name, Time


class TaskKind(Struct, frozen=True, kw_only=True):
    """The tasks that one function of a worker takes."""

    handler: HandlerName
    handler_version: Name
    payload_version: Name


class WorkerRecord(Struct, frozen=True, kw_only=True, omit_defaults=True):
    """A worker with a session. One that has sent no description has no name, host, pid and queue names.

    `task_ids` are the tasks that it holds, or the first hundred. `key_ids` name its keys for encrypted tasks.
    """

    instance_id: Id
    name: str = ""
    host: str = ""
    pid: int = 0
    queue_names: list[str] = []
    capacity: int
    draining: bool = False
    started_at: Time
    seen_at: Time
    task_ids: list[Id] = []
    key_ids: list[Name] = []


class WorkerList(Struct, frozen=True, kw_only=True):
    """GET /v1/worker-list.

    `queue_names` has the kinds of tasks in each of the application's queue names, also in those that no worker serves.
    It outlasts the workers. Where they disagree, the one that has started last counts.
    """

    workers: list[WorkerRecord]
    queue_names: dict[str, list[TaskKind]]
