"""`orbit task list`: list tasks, and count by cause those that have failed or need review."""

from __future__ import annotations

from collections.abc import Collection
from contextlib import suppress
from datetime import datetime
from functools import partial
from itertools import product
from typing import Final

import click

from orbit.cli.misses import has_unknown_cause, misses
from orbit.cli.pages import PAGE, chained, print_list
from orbit.cli.run import FAILURE, after_option, limit_option, run, say
from orbit.cli.selection import Kind, Selection, selection_options
from orbit.cli.task_names import NAME, TaskNames
from orbit.cli.watch import TASK_FIRST
from orbit.protocol.http.causes import has_place
from orbit.runtime.advice import as_typed
from orbit.runtime.output import write_lines
from orbit.sdk import OrbitClient, OrbitError, TaskCause, TaskPage, TaskState, TaskSummary
from orbit.terminal.examples import examples
from orbit.terminal.lines import Members, at_end, members, plain, printable, word
from orbit.terminal.printer import Printer, json_option
from orbit.terminal.shell import option

_COUNTED: Final = (TaskState.NEEDS_REVIEW, TaskState.FAILED)
_COLUMNS: Final = ("uncommitted", "cause", "retried", NAME, "handler", "state", "key")


@click.command(
    "list",
    epilog=examples(
        "orbit task list",
        "orbit task list --causes",
        "orbit task list --open --cause KeyError --since 12h",
        "orbit task list --state running --json",
    ),
)
@click.option(
    "--state",
    "states",
    type=click.Choice([state.value for state in TaskState], case_sensitive=False),
    multiple=True,
    help="The state of the tasks; repeat it for several. Without --key, the default is NEEDS_REVIEW.",
)
@click.option(
    "--key",
    "keys",
    multiple=True,
    help="Only the task with this operation key and its retries, oldest first; repeat it for several.",
)
@selection_options
@click.option("--open", "only_open", is_flag=True, help="Leave out the tasks that a retry has replaced.")
@click.option(
    "--causes",
    "count_only",
    is_flag=True,
    help="Only count the tasks that failed or need review, by task type and cause.",
)
@limit_option
@after_option
@json_option
def list_tasks(
    states: tuple[str, ...],
    limit: int,
    after: str | None,
    *,
    keys: tuple[str, ...],
    handlers: tuple[str, ...],
    causes: tuple[str, ...],
    exact: bool,
    since: datetime | None,
    only_open: bool,
    count_only: bool,
    as_json: bool,
) -> None:
    """List the tasks of each state, the longest in it first.

    `cause` says why a task has not succeeded, and `retried` whether a retry has replaced it. In a terminal, the numbers
    of open tasks by task type and cause follow, each with the command that retries them.

    A Celery task has a `name` if that differs from its task type in `handler`, as with letters beyond ASCII.
    """
    chosen = [state for state in TaskState if state.value in states]
    listed, counted = chosen or [TaskState.NEEDS_REVIEW], chosen or _COUNTED
    selection = Selection(handlers, causes, exact, since)
    narrowed = only_open or selection != Selection()
    countable = set(counted).issubset(_COUNTED) and not keys and (since, after) == (None, None)
    out = Printer(as_json, TASK_FIRST, columns=("task_id", *(("state",) if keys or chosen[1:] else ()), *_COLUMNS))
    if count_only:
        if not countable:
            raise click.UsageError("--causes takes no --key, --since or --after, and only NEEDS_REVIEW or FAILED")
        run(partial(_print_causes, out=out, states=counted, selection=selection, only_open=only_open))
        return
    searched: set[Kind] = set()

    def wanted(task: TaskSummary) -> bool:
        searched.add(Kind.of_task(task))
        return selection.has(task) and not (only_open and task.retried)

    def wanted_in(found: TaskPage) -> list[TaskSummary]:
        return [task for task in found.tasks if wanted(task)]

    if keys:
        in_states: list[TaskState | None] = [*chosen] or [None]
        page = chained(list(product(dict.fromkeys(keys), in_states)), _page_of_key)
    else:
        page = chained(listed, selection.page)

    async def page_with(client: OrbitClient, place: str | None, count: int) -> TaskPage:
        # Few tasks may match, so whole pages are read. One with too many is read again up to the last task that
        # fits, because only the end of a page is a position for --after.
        whole = await page(client, place, PAGE)
        ends = [number for number, task in enumerate(whole.tasks, 1) if wanted(task)]
        return whole if len(ends) <= count else await page(client, place, ends[count - 1])

    async def explain(client: OrbitClient, read_all: bool) -> None:
        missed = misses(selection, searched) if read_all else []
        for miss in missed:
            say(str(miss))
        if out.for_people and countable:
            await _say_causes(client, counted, selection)
        if has_unknown_cause(missed):
            raise SystemExit(FAILURE)

    print_list(
        out,
        page_with if narrowed else page,
        wanted_in,
        after=after,
        limit=limit,
        nothing=f"there are no such tasks with the key {' or '.join(keys)}"
        if keys
        else f"there are no {'such ' if narrowed else ''}tasks in the state "
        f"{' or '.join(state.value for state in listed)}",
        then=explain,
        extra=TaskNames().of_task,
    )


async def _page_of_key(
    client: OrbitClient, wanted: tuple[str, TaskState | None], place: str | None, count: int
) -> TaskPage:
    key, state = wanted
    return await client.find_tasks(key, state=state, after=place, limit=count)


async def _print_causes(
    client: OrbitClient, *, out: Printer, states: Collection[TaskState], selection: Selection, only_open: bool
) -> None:
    counted, is_complete = await _groups(client, states)
    groups = [
        counted_group
        for counted_group in counted
        if selection.has_kind(Kind.of_group(counted_group)) and (counted_group.open or not only_open)
    ]
    names = TaskNames()
    for group in groups:
        name = await names.of_group(client, group)
        if out.for_people:  # a table would wrap the command, and it could not be pasted
            write_lines(_in_words(group, name))
        else:
            out.members(_members(group) | name)
    if out.for_people and not groups:
        say("there are no such tasks that failed or need review")
    missed = misses(selection, {Kind.of_group(counted_group) for counted_group in counted})
    for miss in missed:
        say(str(miss))
    if is_complete and has_unknown_cause(missed):
        raise SystemExit(FAILURE)


async def _say_causes(client: OrbitClient, states: Collection[TaskState], selection: Selection) -> None:
    with suppress(OrbitError):  # the list is complete without the numbers
        counted, _ = await _groups(client, states)
        if groups := [group for group in counted if group.open and selection.has_kind(Kind.of_group(group))]:
            names = TaskNames()
            lines = [_in_words(group, await names.of_group(client, group)) for group in groups]
            say("\n".join(["", *lines]))


async def _groups(client: OrbitClient, states: Collection[TaskState]) -> tuple[list[TaskCause], bool]:
    """Return the groups of these states, and whether they have all tasks."""
    counted = await client.list_task_causes()
    capped = [state for state in counted.incomplete if state in states]
    for state in capped:
        say(f"not all tasks in the state {state.value} are counted; `orbit task retry --all --dry-run` counts all")
    return [group for group in counted.causes if group.state in states], not capped


def _members(group: TaskCause) -> Members:
    given = members(group) | ({"command": word(_repair(group))} if group.open else {})
    return at_end(given, "error_codes")  # it is newer than `command`


def _in_words(group: TaskCause, named: Members) -> str:
    name = plain(named[NAME]) if named else group.handler
    retried = f", {group.retried} retried" if group.retried else ""
    head = printable(f"{group.state.value} {name}: {group.cause}: {group.open} open{retried}")
    return f"{head}\n  after the repair, run: {printable(_repair(group))}" if group.open else head


def _repair(group: TaskCause) -> str:
    state = "" if group.state is TaskState.NEEDS_REVIEW else f" --state {group.state.value}"
    cause = option("--cause", group.cause) + ("" if has_place(group.cause) else " --exact")
    return f"{as_typed('orbit task')} retry --all{state} {option('--handler', group.handler)} {cause}"
