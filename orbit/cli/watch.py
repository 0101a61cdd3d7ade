"""`orbit task watch`, and how `orbit task submit --wait` waits: follow a task until it is over."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import Final

import click
import msgspec

from orbit.cli.pages import every
from orbit.cli.run import Failed, run
from orbit.cli.task_ids import task_named
from orbit.protocol.celery import is_continued
from orbit.protocol.http.tasks import Uncommitted
from orbit.sdk import OrbitClient, OrbitError, Task, TaskState
from orbit.terminal.examples import examples
from orbit.terminal.ids import TaskIdArgument
from orbit.terminal.lines import Members, members, shown
from orbit.terminal.printer import Printer, json_option

TASK_FIRST: Final = (
    *("task_id", "state", "version", "error_code", "effect_uncertain", "cancel_requested_at", "attempt_count"),
    *("max_attempts", "handler", "key", "handler_version", "updated_at"),
)
"""The most important members of a task."""
EVENT_FIRST: Final = ("task_version", "event_type", "state", "error_code", "occurred_at", "attempt_id", "decision")
"""The most important members of an event."""

show_result_option: Final = click.option("--show-result", is_flag=True, help="Print results too.")

_LOOK_S: Final = 1.0
"""How often `watch` looks for new events before the task is over. Its end is noticed at once."""


@click.command(epilog=examples("orbit task watch TASK_ID --show-result"))
@click.argument("task_id", type=TaskIdArgument())
@show_result_option
@json_option
def watch(task_id: str, *, show_result: bool, as_json: bool) -> None:
    """Print each event of a task until it is over.

    Earlier events come first. With --json, events are printed with all their members. The exit code is 0 if the task
    has succeeded, and 1 otherwise. NEEDS_REVIEW counts as over, because it lasts until a person decides.

    With Celery's id, this also follows the task's retries, and waits for the commit of an exactly_once body.
    """
    out = Printer(as_json, one_by_one=True)
    documents = {"result"} if show_result else set()

    def show(event: Members) -> None:
        if not as_json:
            event = {name: value for name, value in event.items() if name in {*EVENT_FIRST, *documents}}
        out.members(shown(event, first=EVENT_FIRST, documents=documents))

    async def work(client: OrbitClient) -> None:
        found = await task_named(client, task_id)
        ended = await _follow(client, found.task_id, show)
        while found.history is not None:
            found = await task_named(client, task_id)
            newest = found.history and found.history.tasks[-1]
            uncommitted = newest and newest.uncommitted
            if found.task_id != ended.task_id:
                ended = await _follow(client, found.task_id, show)
            elif uncommitted is Uncommitted.DISCARDED:
                raise Failed("the body of this exactly_once task has failed")
            elif uncommitted or is_continued(ended.state, ended.error_code or (newest and newest.cause)):
                await asyncio.sleep(_LOOK_S)
            else:
                break
        check(ended)

    run(work)


async def _follow(client: OrbitClient, task_id: str, show: Callable[[Members], None]) -> Task:
    """Show the events of one task, and return it when it is over."""
    over = asyncio.create_task(client.task(task_id).wait())
    place: str | None = None
    found = False
    try:
        while True:
            # The last event is there when the task is over.
            ended = over.done()
            try:
                place = await _show_events(client, task_id, place, show)
            except OrbitError as error:
                if not (found and error.temporary):
                    raise
            else:
                found = True
                if ended:
                    return over.result()
            await (asyncio.sleep(_LOOK_S) if ended else asyncio.wait({over}, timeout=_LOOK_S))
    finally:
        over.cancel()
        # Otherwise, asyncio would log its exception too.
        await asyncio.gather(over, return_exceptions=True)


def check(task: Task) -> None:
    """Raise Failed unless the task has succeeded."""
    if task.state is not TaskState.SUCCEEDED:
        raise Failed(f"the task is {task.state.value}, not SUCCEEDED")


async def _show_events(
    client: OrbitClient, task_id: str, place: str | None, show: Callable[[Members], None]
) -> str | None:
    """Show the events after a version. Return the version of the last one."""
    async for page in every(lambda after: client.list_events(task_id, after=after), place):
        for event in page.events:
            given = members(event)
            show(given)
            place = msgspec.json.decode(given["task_version"], type=str)
    return place
