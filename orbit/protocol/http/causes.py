"""Why tasks have failed or need review. The conventions of `tasks` hold here too."""

from __future__ import annotations

from msgspec import Struct

from orbit.protocol.http.tasks import HandlerName, TaskState, Time


class TaskCause(Struct, frozen=True, kw_only=True):
    """The tasks of one handler in one state with one cause, such as `KeyError at shop/tasks.py:14`.

    `retried` of them were replaced by a manual retry, and the `open` ones were not. `newest_at` is when the last one
    got its state.
    """

    handler: HandlerName
    state: TaskState
    cause: str
    open: int
    retried: int
    newest_at: Time


class TaskCauses(Struct, frozen=True, kw_only=True):
    """GET /v1/task-causes: first those that need review, and of these first the one with most open tasks.

    Only the newest tasks of each state are counted. `incomplete` has the states with further tasks or causes.
    """

    causes: list[TaskCause]
    incomplete: list[TaskState]
