"""`orbit task`: submit, show and control tasks."""

from __future__ import annotations

import json
from typing import IO, Final

import click
from msgspec import UNSET

from orbit.cli.documents import given as given_document
from orbit.cli.pages import every, print_list
from orbit.cli.run import (
    Failed,
    after_option,
    key_option,
    limit_option,
    operation_key,
    print_answer,
    run,
    say,
)
from orbit.cli.submit import submit
from orbit.cli.watch import EVENT_FIRST, TASK_FIRST, show_result_option, watch
from orbit.protocol.errors import ErrorCode
from orbit.sdk import (
    HTTPError,
    OrbitClient,
    Resolution,
    ResolveTask,
    Task,
    TaskState,
)
from orbit.terminal.examples import examples
from orbit.terminal.ids import IdArgument
from orbit.terminal.lines import Members, members, shown, word
from orbit.terminal.printer import Printer, json_option

_EVENT_FIRST: Final = ("record", *EVENT_FIRST)
_AUDIT_FIRST: Final = ("record", "at", "action", "actor")
_ATTEMPT_FIRST: Final = ("record", "epoch", "state", "outcome", "error_code", "retryable", "decision", "attempt_id")

_task_id = click.argument("task_id", type=IdArgument())


@click.group()
def task() -> None:
    """Submit, show, watch, list, cancel, resolve and retry tasks."""


task.add_command(submit)
task.add_command(watch)


@task.command()
@click.argument("task_id", type=IdArgument(), required=False)
@click.option("--key", default=None, help="Instead of TASK_ID: the task with this operation key, or its last retry.")
@json_option
@show_result_option
@click.option("--show-payload", is_flag=True, help="Print the payload too.")
def show(task_id: str | None, *, key: str | None, as_json: bool, show_result: bool, show_payload: bool) -> None:
    """Show the current state of a task."""
    documents = {name for name, wanted in (("result", show_result), ("payload", show_payload)) if wanted}
    if (task_id is None) == (key is None):
        raise click.UsageError("give either TASK_ID or --key")

    async def read(client: OrbitClient) -> Task:
        found = task_id
        if key is not None:
            async for page in every(lambda place: client.find_tasks(key, after=place)):
                found = page.tasks[-1].task_id if page.tasks else found
        if found is None:
            raise Failed(f"there is no task with the key {key}")
        return await client.get_task(found)

    print_answer(Printer(as_json, TASK_FIRST, documents), read)


@task.command("list", epilog=examples("orbit task list", "orbit task list --state running --json"))
@click.option(
    "--state",
    type=click.Choice([state.value for state in TaskState], case_sensitive=False),
    default=None,
    help="The state of the tasks. Without --key, the default is NEEDS_REVIEW.",
)
@click.option("--key", default=None, help="Only the task with this operation key and its retries, oldest first.")
@limit_option
@after_option
@json_option
def list_tasks(state: str | None, limit: int, after: str | None, *, key: str | None, as_json: bool) -> None:
    """List the tasks in one state, the longest in it first."""
    only = None if state is None else TaskState(state.upper())
    listed = only or TaskState.NEEDS_REVIEW
    print_list(
        Printer(as_json, TASK_FIRST),
        lambda client, place, count: (
            client.list_tasks(listed, after=place, limit=count)
            if key is None
            else client.find_tasks(key, state=only, after=place, limit=count)
        ),
        lambda page: page.tasks,
        after=after,
        limit=limit,
        nothing=f"there are no tasks in the state {listed.value}"
        if key is None
        else f"there are no such tasks with the key {key}",
    )


@task.command()
@_task_id
@json_option
def cancel(task_id: str, *, as_json: bool) -> None:
    """Cancel a task, or ask its worker to stop.

    If the task is running, only cancel_requested_at changes now. The report of the worker then decides the state.
    """
    print_answer(Printer(as_json, TASK_FIRST), lambda client: client.cancel_task(task_id))


@task.command(
    epilog=examples(
        """orbit task resolve TASK_ID --outcome succeeded --result '{"paid": true}' --evidence "ledger entry 4711\"""",
        'orbit task resolve TASK_ID --outcome failed --error-code NEVER_SENT --evidence "ticket 4712"',
    )
)
@_task_id
@click.option(
    "--outcome",
    required=True,
    type=click.Choice([one.value for one in Resolution], case_sensitive=False),
    help="The outcome of the task.",
)
@click.option("--evidence", default=None, help="A text that proves the outcome, such as a ticket number.")
@click.option("--evidence-file", type=click.File("rb"), default=None, help="A JSON file that proves it; - is stdin.")
@click.option("--result", default=None, help="The result as JSON; only with SUCCEEDED.")
@click.option("--result-file", type=click.File("rb"), default=None, help="A file with the result; - is stdin.")
@click.option("--error-code", default=None, help="Such as NOT_DELIVERED; required with FAILED.")
@key_option
@json_option
def resolve(
    task_id: str,
    *,
    outcome: str,
    evidence: str | None,
    evidence_file: IO[bytes] | None,
    result: str | None,
    result_file: IO[bytes] | None,
    error_code: str | None,
    key: str | None,
    as_json: bool,
) -> None:
    """Record the outcome of a task that needs review.

    The task gets this state, and all subscribers get an event. The evidence is stored in the task's audit. Needs the
    permission tasks:manage.
    """
    # --evidence is plain text. Only --evidence-file has JSON.
    proof = given_document(None if evidence is None else json.dumps(evidence), evidence_file, "evidence")
    if proof is None:
        raise click.UsageError("give either --evidence or --evidence-file")
    given = given_document(result, result_file, "result")
    resolution = ResolveTask(
        outcome=Resolution(outcome.upper()),
        evidence=proof,
        result=UNSET if given is None else given,
        error_code=UNSET if error_code is None else error_code,
    )
    name = operation_key(key)
    print_answer(Printer(as_json, TASK_FIRST), lambda client: client.resolve_task(name, task_id, resolution), key=name)


@task.command()
@_task_id
@key_option
@json_option
def retry(task_id: str, *, key: str | None, as_json: bool) -> None:
    """Run a task again, as a new task.

    This is possible for tasks that need review, failed or were cancelled. It prints the new task; the old one does not
    change. If the old task had an effect, it can happen twice. Needs the permission tasks:manage.
    """
    out = Printer(as_json, TASK_FIRST)
    name = operation_key(key)

    async def work(client: OrbitClient) -> None:
        out((await client.retry_task(name, task_id)).task)

    run(work, key=name)


@task.command(epilog=examples("orbit task history TASK_ID --show-result"))
@_task_id
@show_result_option
@click.option("--show-evidence", is_flag=True, help="Print the evidence of manual changes too.")
@json_option
def history(task_id: str, *, show_result: bool, show_evidence: bool, as_json: bool) -> None:
    """Show the attempts, events and manual changes of a task.

    The first member of each line is `record`: attempt, evidence (a report that came too late), event, or audit (a
    manual change; needs the permission tasks:manage).
    """
    results = {"result"} if show_result else set()
    out = Printer(as_json)

    async def work(client: OrbitClient) -> None:
        await _attempts(client, task_id, out, results)
        await _events(client, task_id, out, results)
        try:
            await _audit(client, task_id, out, {"evidence"} if show_evidence else set())
        except HTTPError as error:
            if error.code != ErrorCode.PERMISSION_DENIED:
                raise
            say("manual changes are not shown: the credential does not have the permission tasks:manage")

    run(work)


async def _attempts(client: OrbitClient, task_id: str, out: Printer, documents: set[str]) -> None:
    with out.table():
        async for page in every(lambda place: client.list_attempts(task_id, after=place)):
            for attempt in page.attempts:
                out.members(_record("attempt", members(attempt), _ATTEMPT_FIRST, documents))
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
                out.members(_record("audit", members(entry), _AUDIT_FIRST, documents))


def _record(kind: str, given: Members, first: tuple[str, ...], documents: set[str]) -> Members:
    return shown({"record": word(kind)} | given, first=first, documents=documents)
