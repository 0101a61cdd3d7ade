"""List the workers of a queue, and the application's queue names."""

from __future__ import annotations

import json
from collections import defaultdict
from typing import TYPE_CHECKING, Any

import msgspec
from msgspec.structs import replace

from orbit.protocol.http.workers import TaskKind, WorkerList, WorkerRecord
from orbit.server.records import queues
from orbit.server.records import workers as sql
from orbit.server.services.responses import fitting, named, shown

if TYPE_CHECKING:
    from orbit.mysql.transaction import Transaction
    from orbit.server.platform import Platform
    from orbit.server.services.caller import Caller


async def list_workers(platform: Platform, caller: Caller) -> WorkerList:
    """List the workers of the caller's queue by name, each with the caller's tasks that it has. Safe to cancel."""

    async def work(tx: Transaction) -> WorkerList:
        queue = {"queue_id": caller.queue_id}
        found, stored = await tx.together((sql.WITH_SESSION, queue), (queues.KINDS_BY_NAME, queue))
        rows = named(sql.COLUMNS, found.rows)
        held: defaultdict[str, list[str]] = defaultdict(list)
        if rows:
            wanted = {"instance_ids": [row["instance_id"] for row in rows], "application_id": caller.application_id}
            for instance_id, task_id in await tx.fetch(sql.HELD_TASKS, wanted):
                held[instance_id].append(task_id)
        workers = [_record(row, sorted(held[row["instance_id"]])) for row in rows]
        workers.sort(key=lambda worker: (worker.name, worker.started_at, worker.instance_id))
        queue_names = msgspec.json.decode(stored.rows[0][0] or "{}", type=dict[str, list[TaskKind]])
        room = platform.limits.history_bytes - len(msgspec.json.encode(queue_names))
        return WorkerList(workers=_within(workers, room), queue_names=queue_names)

    return await platform.read(work)


def _record(row: dict[str, Any], task_ids: list[str]) -> WorkerRecord:
    lists = {name: json.loads(row[name] or "[]") for name in ("queue_names", "key_ids")}
    return shown(WorkerRecord, row, **lists, task_ids=task_ids)


def _within(workers: list[WorkerRecord], room: int) -> list[WorkerRecord]:
    """Return what fits into `room` bytes. Task ids are left out before any worker is."""
    for most in (sql.TASKS_MOST, 10, 0):
        workers = [replace(worker, task_ids=worker.task_ids[:most]) for worker in workers]
        count = fitting((len(msgspec.json.encode(worker)) for worker in workers), room)
        if count >= len(workers):
            break
    return workers[:count]
