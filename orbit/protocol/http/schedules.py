"""Requests and responses about schedules. The conventions of `tasks` hold here too."""

from __future__ import annotations

import re
from typing import Annotated, Final

from msgspec import UNSET, Meta, Struct, UnsetType

from orbit.protocol.http.tasks import DAY_MS, Id, Name, Page, SubmitTask, TaskRetryPolicy, Time
from orbit.protocol.json.enums import OpenEnum

_WITHOUT_SUMMER_TIME: Final = {"EST": "America/New_York", "MST": "America/Denver", "GMT": "Europe/London"}


class CatchUp(OpenEnum):
    """Which occurrences become tasks after downtime."""

    LATEST = "LATEST"
    ALL = "ALL"
    NONE = "NONE"


class Overlap(OpenEnum):
    """What happens to an occurrence while the previous task is waiting or running."""

    SKIP = "SKIP"
    ALLOW = "ALLOW"


class DeclareSchedule(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """PUT /v1/schedules/{name}: the whole definition, with either `cron` or `every_ms`.

    `cron` has five fields and is read in `zone`, by default UTC. With `catch_up` ALL, the latest `catch_up_limit`
    missed occurrences become tasks. `task` cannot have fixed times.
    """

    task: SubmitTask
    cron: Annotated[str, Meta(min_length=1, max_length=256)] | UnsetType = UNSET
    zone: Annotated[str, Meta(min_length=1, max_length=64)] | UnsetType = UNSET
    every_ms: Annotated[int, Meta(ge=1_000, le=366 * DAY_MS)] | UnsetType = UNSET
    catch_up: CatchUp = CatchUp.LATEST
    catch_up_limit: Annotated[int, Meta(ge=1, le=1_000)] = 100
    overlap: Overlap = Overlap.SKIP


class TaskTemplate(SubmitTask, frozen=True, gc=False, kw_only=True, forbid_unknown_fields=False):
    """What a schedule submits."""

    retry: TaskRetryPolicy = TaskRetryPolicy()


class Skipped(Struct, frozen=True, kw_only=True):
    """How many occurrences did not become tasks: `missed` in downtime or failure, `overlap` for an open task."""

    missed: int = 0
    overlap: int = 0


class ScheduleSummary(Struct, frozen=True, kw_only=True):
    """A schedule in a list. `next_at` is absent while it is paused, and `last_error` unless it is failing."""

    name: Name
    queue_id: Id
    handler: str
    cron: str | UnsetType = UNSET
    zone: str | UnsetType = UNSET
    every_ms: int | UnsetType = UNSET
    catch_up: CatchUp
    catch_up_limit: int
    overlap: Overlap
    paused: bool
    next_at: Time | UnsetType = UNSET
    last_task_id: Id | UnsetType = UNSET
    last_run_at: Time | UnsetType = UNSET
    last_error: str | UnsetType = UNSET
    skipped: Skipped
    created_at: Time
    updated_at: Time


class Schedule(ScheduleSummary, frozen=True, kw_only=True):
    """A schedule with its template and its next five times. A paused schedule has no next times."""

    task: TaskTemplate
    next_times: list[Time]


class SchedulePage(Page, frozen=True, kw_only=True):
    """GET /v1/schedules, in the order of the names."""

    schedules: list[ScheduleSummary]


class ScheduleAction(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """POST /v1/schedules/{name}/pause, /resume and /run. The body is an empty object, or missing."""


class ScheduleDeleted(Struct, frozen=True, kw_only=True):
    """DELETE /v1/schedules/{name}. `deleted` is false if there was no such schedule."""

    deleted: bool


def zone_warning(zone: str | UnsetType) -> str | None:
    """Return a warning if the zone of a schedule is valid, but probably means something else than its user thinks."""
    if zone and zone in _WITHOUT_SUMMER_TIME:
        return f"the zone {zone} has no summer time; for local time, name a place such as {_WITHOUT_SUMMER_TIME[zone]}"
    if found := re.fullmatch(r"Etc/GMT([+-])([1-9][0-9]?)", zone or ""):
        written, real = found[1] + found[2], f"{-int(found[1] + found[2]):+}"
        return f"the zone {zone} is UTC{real}, not UTC{written}; to be sure, name a place such as Asia/Shanghai"
    return None
