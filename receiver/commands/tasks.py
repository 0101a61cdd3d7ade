"""`receiver tasks`: the lists of the dashboard in a terminal."""

from __future__ import annotations

import asyncio
import dataclasses
from contextlib import suppress
from typing import TYPE_CHECKING, Final

from orbit.mysql.errors import DatabaseError
from orbit.mysql.pool import LanePool
from orbit.protocol.http.search import FOUND_MAX
from orbit.protocol.json.values import format_time
from orbit.runtime.logs import configure_logging
from orbit.sdk import OrbitClient, OrbitError
from orbit.terminal.lines import printable, word
from orbit.terminal.printer import Printer
from receiver.commands.orbit import find_orbit_variables
from receiver.commands.run import say, with_settings
from receiver.handler.call import VARIABLE
from receiver.observe.flows import HELD
from receiver.observe.tasks.history import find
from receiver.observe.tasks.lists import Filter, page_of
from receiver.observe.tasks.reader import ANSWER_S, Reader
from receiver.observe.tasks.state import State
from receiver.settings import WRONG, load_consume
from receiver.setup.subscribe import located

if TYPE_CHECKING:
    from collections.abc import AsyncIterator

    from orbit.terminal.lines import Members
    from receiver.observe.tasks.reader import Task
    from receiver.settings import ConsumeSettings, Settings

_NEEDY: Final = (Filter(state=State.NEEDS_REVIEW), Filter(cause=HELD), Filter(state=State.FAILED))


@with_settings(load_consume)
async def tasks(
    settings: ConsumeSettings, *, state: str | None, name: str, queue: str, limit: int, as_json: bool
) -> None:
    """Print the tasks in one state, or those that need a person."""
    configure_logging("WARNING")
    out = Printer(as_json, columns=("id", "name", "state", "cause", "arguments"))
    lists = [
        dataclasses.replace(one, name=name, queue=queue) for one in ([Filter(state=State(state))] if state else _NEEDY)
    ]
    printed = 0
    async with OrbitClient(settings.url, settings.credentials) as client, _lanes(settings) as lanes:
        reader = await Reader.open(settings, client, lanes)
        with out.table(nothing="there are no such tasks" if state else "no task needs a person"):
            async for task in _all_in(reader, lists):
                if printed == limit:
                    say(f"there are more than {limit}; raise --limit")
                    break
                out.members(_members(task))
                printed += 1


async def _all_in(reader: Reader, lists: list[Filter]) -> AsyncIterator[Task]:
    for wanted in lists:
        positions = None
        while positions is None or positions:
            page = await page_of(reader, wanted, FOUND_MAX, positions)
            positions = page.next
            for task in page.tasks:
                yield task


def _members(task: Task) -> Members:
    status, run, refusal = task.status, task.facts.run, task.facts.refusal
    fields = {
        "id": task.id,
        "name": task.name,
        "state": status.state.value,
        "cause": status.cause,
        "queue": task.queue,
        "at": format_time(status.at),
        "arguments": task.arguments,
        "detail": status.detail,
        "worker": run and run.task.worker,
        "task_id": run and run.task.task_id,
        "delivery_id": refusal and refusal.delivery_id,
    }
    return {name: word(value) for name, value in fields.items() if value}


def _lanes(settings: Settings) -> LanePool:
    return LanePool(settings.dsn, 1, name="receiver-tasks")


async def say_state(settings: Settings, text: str) -> None:
    """Say on stderr what the dashboard says of a task. `show` must also work without Orbit, so a failure is none."""
    with suppress(OrbitError, DatabaseError, TimeoutError, *WRONG):
        async with asyncio.timeout(ANSWER_S), _lanes(settings) as lanes:
            variables = {name: one for name, one in (await find_orbit_variables()).items() if name != VARIABLE}
            whole = await located(load_consume(variables))
            async with OrbitClient(whole.url, whole.credentials) as client:
                task = await find(await Reader.open(whole, client, lanes), text)
        if task is not None:
            status, worker = task.status, task.facts.run and task.facts.run.task.worker
            parts = [f"{task.name} {task.id}: {status.state.value}", status.cause, status.detail]
            say(printable("; ".join(one for one in [*parts, worker and f"worker: {worker}"] if one)))
