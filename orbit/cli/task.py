"""`orbit task`: the group of commands, and those that show one task."""

from __future__ import annotations

from typing import Final

import click
import msgspec
from msgspec import UNSET

from orbit.cli.pages import every
from orbit.cli.repair import cancel, resolve, retry
from orbit.cli.run import (
    Failed,
    once,
    run,
    say,
)
from orbit.cli.selection import RETRIABLE
from orbit.cli.submit import submit
from orbit.cli.task_ids import task_named
from orbit.cli.task_list import list_tasks
from orbit.cli.watch import EVENT_FIRST, TASK_FIRST, show_result_option, watch
from orbit.protocol import celery, marker
from orbit.protocol.errors import ErrorCode
from orbit.protocol.json.values import parse_time
from orbit.sdk import (
    HTTPError,
    OrbitClient,
    Task,
)
from orbit.sdk.task_ids import history_of
from orbit.terminal.celery import print_with_history, run_of
from orbit.terminal.examples import examples
from orbit.terminal.ids import TaskIdArgument
from orbit.terminal.lines import Members, at_end, members, shown, word
from orbit.terminal.printer import Printer, json_option

_EVENT_FIRST: Final = ("record", *EVENT_FIRST)
_AUDIT_FIRST: Final = ("record", "at", "action", "actor")
_ATTEMPT_FIRST: Final = ("record", "epoch", "state", "outcome", "error_code", "retryable", "decision", "attempt_id")
_ATTEMPT_COLUMNS: Final = ("record", "epoch", "state", "outcome", "cause", "worker")
_AUDIT_COLUMNS: Final = ("record", "at", "action", "by")


@click.group()
def task() -> None:
    """Submit, show, watch, list, cancel, resolve and retry tasks.

    A TASK_ID can also be Celery's id. It then means the newest task with this id, because each retry is a new task.
    """


for _command in (submit, watch, list_tasks, cancel, resolve, retry):
    task.add_command(_command)


@task.command()
@click.argument("task_id", type=TaskIdArgument(), required=False)
@click.option(
    "--key",
    multiple=True,
    callback=once,
    help="Instead of TASK_ID: the task with this operation key, or its last retry.",
)
@json_option
@show_result_option
@click.option("--show-payload", is_flag=True, help="Print the payload too.")
def show(task_id: str | None, *, key: str | None, as_json: bool, show_result: bool, show_payload: bool) -> None:
    """Show the current state of a task, and its last worker.

    For a task of Celery, this adds its call, its retries and its last exception. TASK_ID can be Celery's id.
    """
    documents = {name for name, wanted in (("result", show_result), ("payload", show_payload)) if wanted}
    if (task_id is None) == (key is None):
        raise click.UsageError("give either TASK_ID or --key")

    async def work(client: OrbitClient) -> None:
        found, runs = (None, None) if task_id is None else await task_named(client, task_id)
        if key is not None:
            async for page in every(lambda place: client.find_tasks(key, after=place)):
                found = page.tasks[-1].task_id if page.tasks else found
        if found is None:
            raise Failed(f"there is no task with the key {key}")
        current = await client.get_task(found)
        given = shown(members(current), first=TASK_FIRST, documents=documents)
        given |= await _ending(client, current)
        given |= await _worker(client, current)
        if "uncommitted" in given:
            say(f"the body of this exactly_once task has not committed; see: receiver show task {found}")
        if runs is None and current.payload_version == celery.PAYLOAD_VERSION and current.labels.get(celery.ID_LABEL):
            runs = await history_of(client, current.labels[celery.ID_LABEL])
        print_with_history(Printer(as_json), given, runs)

    run(work)


@task.command(epilog=examples("orbit task history TASK_ID --show-result"))
@click.argument("task_id", type=TaskIdArgument())
@show_result_option
@click.option("--show-evidence", is_flag=True, help="Print the evidence of manual changes too.")
@json_option
def history(task_id: str, *, show_result: bool, show_evidence: bool, as_json: bool) -> None:
    """Show the attempts, events and manual changes of a task.

    The first member of each line is `record`: attempt, evidence (a report that came too late), event, or audit (a
    manual change; needs the permission tasks:manage). The last attempt has the task's `cause` if it has led to it.

    For Celery's id, this shows each task with that id, oldest first, after a line with the record `task`.
    """
    results = {"result"} if show_result else set()
    out = Printer(as_json)

    async def work(client: OrbitClient) -> None:
        found, runs = await task_named(client, task_id)
        if runs is None:
            await print_task(client, found)
            return
        if runs.has_earlier:
            say(f"only the newest {len(runs.tasks)} tasks with this id are shown")
        for summary in runs.tasks:
            with out.table():
                out.members({"record": word("task")} | run_of(summary))
            await print_task(client, summary.task_id)

    async def print_task(client: OrbitClient, task_id: str) -> None:
        await _attempts(client, task_id, Printer(as_json, columns=_ATTEMPT_COLUMNS), results)
        await _events(client, task_id, out, results)
        try:
            await _audit(
                client, task_id, Printer(as_json, columns=_AUDIT_COLUMNS), {"evidence"} if show_evidence else set()
            )
        except HTTPError as error:
            if error.code != ErrorCode.PERMISSION_DENIED:
                raise
            say("manual changes are not shown: the credential does not have the permission tasks:manage")

    run(work)


async def _ending(client: OrbitClient, current: Task) -> Members:
    """Return a task's `cause` or `uncommitted`, if it has one. A node only tells them in a list. Safe to cancel."""
    has_cause = current.state in RETRIABLE and current.error_code is not UNSET
    result = "" if current.result is UNSET else bytes(current.result).decode()
    if continuation := celery.continuation_in(result):
        return {"cause": word(continuation)}
    has_body = marker.awaits_body(current.task_id, result)
    if not (has_cause or has_body):
        return {}
    since = parse_time(current.updated_at, "updated_at")
    async for page in every(lambda place: client.list_tasks(current.state, after=place, since=since)):
        for listed in page.tasks:
            if listed.updated_at != current.updated_at:  # the list is in this order, so the task has changed
                return {}
            if listed.task_id == current.task_id:
                return {name: value for name, value in members(listed).items() if name in {"cause", "uncommitted"}}
    return {}


async def _worker(client: OrbitClient, current: Task) -> Members:
    """Return the `worker` of a task's last attempt, if it has a name. Safe to cancel."""
    if current.attempt_count:
        async for page in every(lambda place: client.list_attempts(current.task_id, after=place)):
            for attempt in page.attempts:
                if int(attempt.epoch) == current.attempt_count and attempt.worker:
                    return {"worker": word(attempt.worker)}
    return {}


async def _attempts(client: OrbitClient, task_id: str, out: Printer, documents: set[str]) -> None:
    with out.table():
        async for page in every(lambda place: client.list_attempts(task_id, after=place)):
            for attempt in page.attempts:
                given = members(attempt)
                if attempt.error_code and attempt is page.attempts[-1] and page.next is UNSET:
                    current = await client.get_task(task_id)
                    # The task's cause can also come from a later attempt, or from a person's decision.
                    if (current.attempt_count, current.error_code) == (int(attempt.epoch), attempt.error_code):
                        given |= await _ending(client, current)
                out.members(_record("attempt", at_end(given, "worker"), _ATTEMPT_FIRST, documents))
                for late in attempt.evidence:
                    named = {"attempt_id": word(attempt.attempt_id)} | members(late)
                    out.members(_record("evidence", named, ("record", "attempt_id"), documents))


async def _events(client: OrbitClient, task_id: str, out: Printer, documents: set[str]) -> None:
    with out.table():
        async for page in every(lambda place: client.list_events(task_id, after=place)):
            for event in page.events:
                out.members(_record("event", members(event), _EVENT_FIRST, documents))


async def _audit(client: OrbitClient, task_id: str, out: Printer, documents: set[str]) -> None:
    with out.table():
        async for page in every(lambda place: client.list_audit(task_id, after=place)):
            for entry in page.entries:
                details = msgspec.json.decode(entry.details, type=Members)
                person = {"by": details["by"]} if "by" in details else {}
                out.members(_record("audit", members(entry) | person, _AUDIT_FIRST, documents))


def _record(kind: str, given: Members, first: tuple[str, ...], documents: set[str]) -> Members:
    return shown({"record": word(kind)} | given, first=first, documents=documents)
