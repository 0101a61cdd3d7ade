"""`receiver tasks`: print the dashboard's task lists in a terminal.

--state, --name and --queue can each have several values. A `TaskFilter` takes only one of each, so the command reads
one list for each combination, and prints the lists one after the other, up to --limit tasks in all.
"""

from __future__ import annotations

import asyncio
import dataclasses
from contextlib import suppress
from difflib import get_close_matches
from itertools import product
from typing import TYPE_CHECKING, Final, Literal, TypeAlias

from orbit.mysql.errors import DatabaseError
from orbit.mysql.pool import LanePool
from orbit.protocol.celery_names import name_of
from orbit.protocol.http.search import FOUND_MAX
from orbit.protocol.json.values import format_time
from orbit.runtime.logs import configure_logging
from orbit.sdk import OrbitClient, OrbitError
from orbit.terminal.lines import printable, word
from orbit.terminal.printer import Printer
from receiver.core.command.orbit_access import get_orbit_variables_async
from receiver.core.command.run import print_stderr, with_settings
from receiver.core.handler.call import HANDLER_VARIABLE
from receiver.core.settings import SETTINGS_ERRORS, load_consume_settings
from receiver.core.setup.subscribe import with_subscription
from receiver.flows.problems import HELD
from receiver.tracking.history import find_task
from receiver.tracking.lists import TaskFilter, read_page
from receiver.tracking.reader import QUERY_TIMEOUT_S, SHARED_HANDLERS, TaskReader
from receiver.tracking.state import DisplayState

if TYPE_CHECKING:
    from collections.abc import AsyncIterator, Sequence

    from orbit.terminal.lines import Members
    from receiver.core.settings import ConsumeSettings, Settings
    from receiver.tracking.reader import Task

_Field: TypeAlias = Literal["name", "queue"]
_NEEDING_ATTENTION: Final = (
    TaskFilter(state=DisplayState.NEEDS_REVIEW),
    TaskFilter(cause=HELD),
    TaskFilter(state=DisplayState.FAILED),
)


@with_settings(load_consume_settings)
async def tasks(
    settings: ConsumeSettings,
    *,
    states: Sequence[str],
    names: Sequence[str],
    queues: Sequence[str],
    limit: int,
    as_json: bool,
) -> None:
    """Print the tasks in these states, or without `states` those that need an operator."""
    configure_logging("WARNING")
    printer = Printer(as_json, columns=("id", "name", "state", "cause", "arguments"))
    state_filters = [TaskFilter(state=DisplayState(state)) for state in dict.fromkeys(states)] or _NEEDING_ATTENTION
    printed = 0
    async with OrbitClient(settings.url, settings.credentials) as client, _open_pool(settings) as lanes:
        reader = await TaskReader.open(settings, client, lanes)
        names, queues = (
            await _parse_filter_values(reader, "name", names),
            await _parse_filter_values(reader, "queue", queues),
        )
        # In a filter, an empty name or queue matches all.
        filters = [
            dataclasses.replace(task_filter, name=name, queue=queue)
            for task_filter, name, queue in product(state_filters, names or [""], queues or [""])
        ]
        empty_message = "no such task needs a person" if names or queues else "no task needs a person"
        if states:
            empty_message = "there are no such tasks"
        with printer.table(nothing=empty_message if reader.can_read_tasks else "no such result was found"):
            async for task in _iterate_tasks(reader, filters):
                if printed == limit:
                    print_stderr(f"there are more than {limit}; raise --limit")
                    break
                printer.members(_task_fields(task))
                printed += 1
    for sentence in reader.left_out:
        print_stderr(sentence)


async def _parse_filter_values(reader: TaskReader, field: _Field, option_values: Sequence[str]) -> list[str]:
    """Return the values of --name or --queue, and warn of each that matches nothing.

    Commas separate values, unless the whole text is itself an existing name.
    """
    values: list[str] = []
    for text in filter(None, option_values):
        is_list = "," in text and not await _name_exists(reader, field, text)
        parts = [part.strip() for part in text.split(",") if part.strip()] if is_list else []
        values += parts or [text]
    # Orbit allows fewer characters in a name than Celery, and `name_of` gives Orbit's form. A user can give both forms
    # of one name, and its tasks must still be listed only once.
    values = list({name_of(value): value for value in values}.values())
    for value in values:
        if not await _name_exists(reader, field, value):
            similar = get_close_matches(value, _known_names(reader, field))
            hint = f"; perhaps you mean: {', '.join(similar)}" if similar else ""
            print_stderr(
                printable(f"no {'task' if field == 'name' else 'queue'} with the name {value} was found{hint}")
            )
    return values


def _known_names(reader: TaskReader, field: _Field) -> set[str]:
    """Return the names of the tasks or of the queues that workers have registered with Orbit."""
    queues = reader.queues
    if field == "queue":
        return set(queues.names)
    # The names in SHARED_HANDLERS, such as "celery.large", each stand for many different tasks, and are not task names.
    return {kind.handler for queue in queues.names for kind in queues.kinds_in(queue)}.difference(SHARED_HANDLERS)


async def _name_exists(reader: TaskReader, field: _Field, value: str) -> bool:
    """Return whether a worker knows the name or a task has it. A sender can use a name that no worker knows."""
    orbit_name, task_filter = (
        (name_of(value), TaskFilter(name=value)) if field == "name" else (value, TaskFilter(queue=value))
    )
    return orbit_name in _known_names(reader, field) or bool((await read_page(reader, task_filter, 1)).tasks)


async def _iterate_tasks(reader: TaskReader, filters: list[TaskFilter]) -> AsyncIterator[Task]:
    for task_filter in filters:
        cursors = None
        while cursors is None or cursors:  # None before the first page, and empty after the last
            page = await read_page(reader, task_filter, FOUND_MAX, cursors)
            cursors = page.next
            for task in page.tasks:
                yield task


def _task_fields(task: Task) -> Members:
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


def _open_pool(settings: Settings) -> LanePool:
    return LanePool(settings.dsn, 1, name="receiver-tasks")


async def print_task_state(settings: Settings, id_or_key: str) -> bool:
    """Print a task's state on stderr, as the dashboard words it. Return whether the task was found.

    Errors are ignored, because `receiver show` must also work without Orbit.
    """
    with suppress(OrbitError, DatabaseError, TimeoutError, *SETTINGS_ERRORS):
        async with _open_pool(settings) as lanes, asyncio.timeout(QUERY_TIMEOUT_S):
            # Leave out RECEIVER_HANDLER, or loading the settings would import the user's code that it names.
            variables = {
                name: value for name, value in (await get_orbit_variables_async()).items() if name != HANDLER_VARIABLE
            }
            consume_settings = await with_subscription(load_consume_settings(variables))
            async with OrbitClient(consume_settings.url, consume_settings.credentials) as client:
                reader = await TaskReader.open(consume_settings, client, lanes)
                task = await find_task(reader, id_or_key)
        if task is not None:
            status, worker = task.status, task.facts.run and task.facts.run.task.worker
            parts = [f"{task.name} {task.id}: {status.state.value}", status.cause, status.detail.removesuffix(".")]
            if worker:
                parts.append(f"worker: {worker}")
            print_stderr(printable("; ".join(part for part in parts if part)))
            return True
        for sentence in reader.left_out:
            print_stderr(sentence)
    return False
