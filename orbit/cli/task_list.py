"""`orbit task list`: list tasks, and count by cause those that have failed or need review."""

from __future__ import annotations

from contextlib import suppress
from datetime import datetime
from functools import partial
from typing import Final

import click

from orbit.cli.pages import PAGE, print_list
from orbit.cli.run import Failed, after_option, limit_option, run, say
from orbit.cli.selection import TOO_OLD, Selection, selection_options, was_retried
from orbit.cli.watch import TASK_FIRST
from orbit.runtime.output import write_lines
from orbit.sdk import HTTPError, OrbitClient, OrbitError, TaskCause, TaskPage, TaskState, TaskSummary
from orbit.terminal.examples import examples
from orbit.terminal.lines import members, printable, word
from orbit.terminal.printer import Printer, json_option
from orbit.terminal.shell import option

_COUNTED: Final = (TaskState.NEEDS_REVIEW, TaskState.FAILED)
_COLUMNS: Final = ("cause", "retried", "handler", "state", "key")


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
    type=click.Choice([state.value for state in TaskState], case_sensitive=False),
    default=None,
    help="The state of the tasks. Without --key, the default is NEEDS_REVIEW.",
)
@click.option("--key", default=None, help="Only the task with this operation key and its retries, oldest first.")
@selection_options
@click.option("--open", "only_open", is_flag=True, help="Leave out the tasks that a retry has replaced.")
@click.option("--causes", is_flag=True, help="Only count the tasks that failed or need review, by handler and cause.")
@limit_option
@after_option
@json_option
def list_tasks(
    state: str | None,
    limit: int,
    after: str | None,
    *,
    key: str | None,
    handler: str | None,
    cause: str | None,
    since: datetime | None,
    only_open: bool,
    causes: bool,
    as_json: bool,
) -> None:
    """List the tasks in one state, the longest in it first.

    `cause` says why a task has not succeeded, and `retried` whether a retry has replaced it. In a terminal, the numbers
    of open tasks by handler and cause follow, each with the command that retries them.
    """
    only = None if state is None else TaskState(state.upper())
    listed = only or TaskState.NEEDS_REVIEW
    selection = Selection(handler, cause, since)
    narrowed = only_open or selection != Selection()
    countable = listed in _COUNTED and (key, since, after) == (None, None, None)
    out = Printer(as_json, TASK_FIRST, columns=("task_id", *(() if key is None else ("state",)), *_COLUMNS))
    if causes:
        if not countable:
            raise click.UsageError("--causes takes no --key, --since or --after, and only NEEDS_REVIEW or FAILED")
        run(partial(_print_causes, out=out, state=only, selection=selection, only_open=only_open))
        return

    def wanted(task: TaskSummary) -> bool:
        return selection.has(task) and not (only_open and was_retried(task))

    async def page(client: OrbitClient, place: str | None, count: int) -> TaskPage:
        if key is None:
            return await selection.page(client, listed, place, count)
        return await client.find_tasks(key, state=only, after=place, limit=count)

    async def page_with(client: OrbitClient, place: str | None, count: int) -> TaskPage:
        # Few tasks may match, so whole pages are read. One with too many is read again up to the last task that
        # fits, because only the end of a page is a position for --after.
        whole = await page(client, place, PAGE)
        ends = [number for number, task in enumerate(whole.tasks, 1) if wanted(task)]
        return whole if len(ends) <= count else await page(client, place, ends[count - 1])

    print_list(
        out,
        page_with if narrowed else page,
        lambda found: filter(wanted, found.tasks),
        after=after,
        limit=limit,
        nothing=f"there are no {'such ' if narrowed else ''}tasks in the state {listed.value}"
        if key is None
        else f"there are no such tasks with the key {key}",
        then=partial(_say_causes, state=only, selection=selection) if out.for_people and countable else None,
    )


async def _print_causes(
    client: OrbitClient, *, out: Printer, state: TaskState | None, selection: Selection, only_open: bool
) -> None:
    try:
        groups = [one for one in await _groups(client, state, selection) if one.open or not only_open]
    except HTTPError as error:
        if error.status == 404:
            raise Failed(TOO_OLD) from None
        raise
    for group in groups:
        if out.for_people:  # a table would wrap the command, and it could not be pasted
            write_lines(_in_words(group))
        else:
            out.members(members(group) | ({"command": word(_repair(group))} if group.open else {}))
    if out.for_people and not groups:
        say("there are no such tasks that failed or need review")


async def _say_causes(client: OrbitClient, *, state: TaskState | None, selection: Selection) -> None:
    with suppress(OrbitError):  # the list is complete without the numbers, which an older node does not have
        if groups := [one for one in await _groups(client, state, selection) if one.open]:
            say("\n".join(["", *map(_in_words, groups)]))


async def _groups(client: OrbitClient, state: TaskState | None, selection: Selection) -> list[TaskCause]:
    counted = await client.list_task_causes()
    for capped in counted.incomplete:
        if state in (None, capped):
            say(f"not all tasks in the state {capped.value} are counted; `orbit task retry --all --dry-run` counts all")
    return [one for one in counted.causes if state in (None, one.state) and selection.has_group(one.handler, one.cause)]


def _in_words(group: TaskCause) -> str:
    retried = f", {group.retried} retried" if group.retried else ""
    head = printable(f"{group.state.value} {group.handler}: {group.cause}: {group.open} open{retried}")
    return f"{head}\n  after the repair, run: {printable(_repair(group))}" if group.open else head


def _repair(group: TaskCause) -> str:
    state = "" if group.state is TaskState.NEEDS_REVIEW else f" --state {group.state.value}"
    return f"orbit task retry --all{state} {option('--handler', group.handler)} {option('--cause', group.cause)}"
