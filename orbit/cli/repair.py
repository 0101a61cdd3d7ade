"""`orbit task cancel`, `resolve` and `retry`, for one task, for several, or for all that meet some conditions."""

from __future__ import annotations

import json
from collections.abc import Awaitable, Callable, Sequence
from dataclasses import dataclass
from datetime import datetime
from typing import IO, Any, Final

import click
import msgspec
from msgspec import UNSET

from orbit.cli.bulk import CHANGED, Change, carry_out, plan_all, plan_named
from orbit.cli.documents import given as given_document
from orbit.cli.misses import has_unknown_cause, misses
from orbit.cli.pages import every
from orbit.cli.resends import refuse_resent, skip_resent
from orbit.cli.run import FAILURE, key_option, operation_key, run, say
from orbit.cli.selection import RETRIABLE, Selection, selection_options
from orbit.cli.task_ids import task_to_change
from orbit.cli.watch import TASK_FIRST
from orbit.protocol.celery import is_continued
from orbit.protocol.errors import ErrorCode
from orbit.runtime.process.lifetime import undone_by_signal
from orbit.sdk import HTTPError, OrbitClient, Resolution, ResolveTask, Task, TaskState, TaskSummary, new_operation_key
from orbit.sdk.task_ids import has_orbit_form
from orbit.terminal.examples import examples
from orbit.terminal.ids import TaskIdArgument
from orbit.terminal.options import F, option_group
from orbit.terminal.printer import Printer, json_option

# In the order of a task's life, so that a task that moves on while the lists are read is still found.
_NOT_ENDED: Final = (TaskState.WAITING, TaskState.LEASED, TaskState.RUNNING)
_REVIEW: Final = (TaskState.NEEDS_REVIEW,)
_RETRIED: Final = "already retried"
_AFTER_CANCEL: Final = {
    TaskState.CANCELLED: "cancelled",
    TaskState.RUNNING: "asked_to_stop",
    TaskState.NEEDS_REVIEW: "needs_review",
}


def _target_options(states: Sequence[TaskState], default: str) -> Callable[[F], F]:
    """Add the arguments and options for the members of a _Targets to a command."""
    choices = click.Choice([state.value for state in states], case_sensitive=False)
    return option_group(
        click.argument("task_ids", metavar="[TASK_ID]...", nargs=-1, type=TaskIdArgument()),
        click.option("--all", "everything", is_flag=True, help="All tasks that the next five options select."),
        click.option(
            "--state",
            "states",
            type=choices,
            multiple=True,
            help=f"Only the tasks in this state; repeat it for several. The default is {default}.",
        ),
        selection_options,
        click.option("--dry-run", is_flag=True, help="Change nothing, and count what would be changed."),
    )


@dataclass(frozen=True, slots=True, kw_only=True)
class _Targets:
    """The tasks that a command line names."""

    task_ids: Sequence[str]
    everything: bool
    states: Sequence[str]
    handlers: Sequence[str]
    causes: Sequence[str]
    exact: bool
    since: datetime | None
    dry_run: bool

    def __post_init__(self) -> None:
        if bool(self.task_ids) is self.everything:
            raise click.UsageError("give either the ids of tasks, or --all")
        values = (self.states, self.handlers, self.causes, self.exact, self.since)
        for name, value in zip(("--state", "--handler", "--cause", "--exact", "--since"), values, strict=True):
            self.only_with_all(name, given=bool(value))

    @property
    def single(self) -> str | None:
        """The id of the only task, if the command changes it and prints a task instead of numbers."""
        return self.task_ids[0] if len(self.task_ids) == 1 and not self.dry_run else None

    def only_with_all(self, option: str, *, given: bool) -> None:
        """End the command with 2 if this option was given together with ids."""
        if given and not self.everything:
            raise click.UsageError(f"{option} needs --all")

    def apply(self, change: Change, usual: Sequence[TaskState], *, as_json: bool, key: str | None = None) -> None:
        """Change the tasks. `usual` are the states for --all without --state. Ends the process like `run`."""
        if key is not None and len(self.task_ids) != 1:
            raise click.UsageError("--key is only for one task; a command for several is safe to repeat without it")
        # The order is that of `change`, not of the command line; see _NOT_ENDED.
        states = [state for state in change.states if state.value in self.states] if self.states else usual
        selection = Selection(self.handlers, self.causes, self.exact, self.since)
        if self.causes and not set(states).issubset(RETRIABLE):
            raise click.UsageError(
                "tasks that wait or run have no cause; select them with --handler or --since,"
                " or give only --state NEEDS_REVIEW"
            )

        async def work(client: OrbitClient) -> None:
            with undone_by_signal(lambda: say("stopped before any task was changed; it is safe to repeat the command")):
                if self.everything:
                    plan = await plan_all(client, change, states, selection)
                else:
                    plan = await plan_named(client, change, self.task_ids)
                if change.check_plan:
                    await change.check_plan(client, plan)
            missed = misses(selection, plan.searched)
            for miss in missed:
                say(str(miss))
            # After a near miss, the mistake is hardly the state.
            elsewhere = not any(miss.near for miss in missed) if missed else not plan.tasks
            if self.everything and not self.states and elsewhere:
                say(_other_states(change, usual))
            await carry_out(client, change, plan, Printer(as_json), dry_run=self.dry_run)
            if has_unknown_cause(missed):
                raise SystemExit(FAILURE)

        run(work)


def _change_one(
    typed: str, call: Callable[[OrbitClient, str], Awaitable[Task]], *, as_json: bool, key: str | None = None
) -> None:
    """Change the task with Orbit's or Celery's id, and print the answer. Ends the process like `run`."""

    async def change(client: OrbitClient) -> Task:
        if has_orbit_form(typed):
            try:
                return await call(client, typed.lower())
            except HTTPError as error:
                if error.code != ErrorCode.NOT_FOUND:
                    raise
        return await call(client, await task_to_change(client, typed))

    async def work(client: OrbitClient) -> None:
        Printer(as_json, TASK_FIRST)(await change(client))

    # After a retry whose answer was lost, Celery's id names the new task, so the same key has other content.
    run(
        work,
        key=key,
        if_taken="the first operation with this key was carried out; for a new operation, use another --key",
    )


def _other_states(change: Change, usual: Sequence[TaskState]) -> str:
    """Return the hint for a command that has not found what it was asked for in its usual states."""
    searched = f"only tasks in the state {' or '.join(state.value for state in usual)} were searched"
    if others := [f"--state {state.value}" for state in change.states if state not in usual]:
        return f"{searched}; for others, add {' or '.join(others)}"
    return f"{searched}, because you cannot {change.verb} others, such as FAILED ones"


@click.command(epilog=examples("orbit task cancel TASK_ID", "orbit task cancel --all --handler mail.send --dry-run"))
@_target_options((*_NOT_ENDED, *_REVIEW), "the first three")
@json_option
def cancel(*, as_json: bool, **options: Any) -> None:
    """Cancel tasks, or ask their workers to stop.

    If a task is running, only cancel_requested_at changes now. The report of the worker then decides the state. For
    one id, this prints the task, and otherwise numbers. It is safe to interrupt and to repeat.
    """
    targets = _Targets(**options)
    if task_id := targets.single:
        _change_one(task_id, lambda client, found: client.cancel_task(found), as_json=as_json)
        return

    async def call(client: OrbitClient, task_id: str) -> str:
        return _AFTER_CANCEL.get((await client.cancel_task(task_id)).state, CHANGED)

    change = Change(
        verb="cancel",
        outcomes=tuple(_AFTER_CANCEL.values()),
        states=(*_NOT_ENDED, *_REVIEW),
        call=call,
        skip_listed=lambda task: "already asked to stop" if task.cancel_requested_at else None,
    )
    targets.apply(change, _NOT_ENDED, as_json=as_json)


@click.command(
    epilog=examples(
        """orbit task resolve TASK_ID --outcome succeeded --result '{"paid": true}' --evidence "ledger entry 4711\"""",
        'orbit task resolve TASK_ID --outcome failed --error-code NEVER_SENT --evidence "ticket 4712"',
        'orbit task resolve --all --cause KeyError --outcome cancelled --evidence "ticket 4713"',
    )
)
@_target_options(_REVIEW, "the only one")
@click.option("--include-retried", is_flag=True, help="With --all: also the tasks that a retry has replaced.")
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
    *,
    include_retried: bool,
    outcome: str,
    evidence: str | None,
    evidence_file: IO[bytes] | None,
    result: str | None,
    result_file: IO[bytes] | None,
    error_code: str | None,
    key: str | None,
    as_json: bool,
    **options: Any,
) -> None:
    """Record the outcome of tasks that need review.

    Each task gets this state, and all subscribers get an event. The evidence is stored in the task's audit. SUCCEEDED
    is refused while a retry of the task is open or has succeeded. Needs the permission tasks:manage.

    For one id, this prints the task. For several or --all, it prints numbers, and is safe to interrupt and to repeat.
    """
    targets = _Targets(**options)
    targets.only_with_all("--include-retried", given=include_retried)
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
    if task_id := targets.single:
        name = operation_key(key)
        _change_one(
            task_id, lambda client, found: client.resolve_task(name, found, resolution), as_json=as_json, key=name
        )
        return
    # A task can be resolved only once, so the keys only have to recognise the repeated calls of this command.
    prefix = new_operation_key()

    async def call(client: OrbitClient, task_id: str) -> str:
        await client.resolve_task(f"{prefix}-{task_id}", task_id, resolution)
        return "resolved"

    def skip(task: TaskSummary) -> str | None:
        replaced = not include_retried and task.retried
        return f"{_RETRIED}; to resolve them too, add --include-retried" if replaced else None

    change = Change(
        verb="resolve", outcomes=("resolved",), states=_REVIEW, call=call, skip_listed=skip, names_refusals=True
    )
    targets.apply(change, _REVIEW, as_json=as_json, key=key)


@click.command(
    epilog=examples(
        "orbit task retry TASK_ID",
        "orbit task retry --all --handler shop.charge --cause ConnectionError",
        "orbit task retry --all --state failed --since 12h --dry-run",
    )
)
@_target_options(RETRIABLE, "NEEDS_REVIEW")
@click.option(
    "--again",
    is_flag=True,
    help="With --all: also the tasks that are retries themselves. With one id: even if its message was sent again.",
)
@key_option
@json_option
def retry(*, again: bool, key: str | None, as_json: bool, **options: Any) -> None:
    """Run tasks again, each as a new task.

    This is possible for tasks that need review, failed or were cancelled. The old task keeps its state, and no longer
    counts as open. If it had an effect, that can happen twice. It is refused while another retry of the same task is
    open or has succeeded. Needs the permission tasks:manage.

    For one id, this prints the new task. For several or --all, it prints numbers and skips tasks that were retried
    before, so it is safe to interrupt and to repeat. Only with --again does a repeated command also retry the tasks
    that the first one has made, if they have failed too.
    """
    targets = _Targets(**options)
    targets.only_with_all("--again", given=again and len(targets.task_ids) > 1)
    if task_id := targets.single:
        name = operation_key(key)

        async def ask(client: OrbitClient, found: str) -> Task:
            if not again:
                await refuse_resent(client, found)
            return (await client.retry_task(name, found)).task

        _change_one(task_id, ask, as_json=as_json, key=name)
        return

    def skip(task: TaskSummary) -> str | None:
        if task.retried or is_continued(task.state, task.error_code):
            return _RETRIED
        return "retries that did not succeed; to retry them, add --again" if task.retry_of and not again else None

    change = Change(
        verb="retry",
        outcomes=("retried",),
        states=RETRIABLE,
        call=_retry_once,
        skip_listed=skip,
        # A single id is retried again if its retries have failed, and its dry run must say the same.
        skip_named=_retried_before if len(targets.task_ids) > 1 else _has_live_retry,
        check_plan=None if again and targets.task_ids else skip_resent,
        repeats_effects=True,
        names_refusals=True,
    )
    targets.apply(change, _REVIEW, as_json=as_json, key=key)


async def _retry_once(client: OrbitClient, task_id: str) -> str:
    # The key depends on the task alone, so concurrent commands and repeated calls make one retry between them.
    accepted = await client.retry_task(f"retry-of-{task_id}", task_id)
    return "retried" if accepted.created else CHANGED


async def _retried_before(client: OrbitClient, task_id: str) -> str | None:
    return _RETRIED if await _retries_of(client, task_id) else None


async def _has_live_retry(client: OrbitClient, task_id: str) -> str | None:
    """Foresee the node's usual refusal, for a dry run. Only the node also looks at the task's earlier relatives."""
    retry_ids = await _retries_of(client, task_id)
    while retry_ids:
        task = await client.get_task(retry_ids.pop())
        later_ids = await _retries_of(client, task.task_id)
        if task.state not in RETRIABLE or (task.state in _REVIEW and not later_ids):
            return f"{_RETRIED}, and the retry {task.task_id} is {task.state.value}"
        retry_ids += later_ids
    return None


async def _retries_of(client: OrbitClient, task_id: str) -> list[str]:
    # Only a listed task has `retried`. The node reads that from the audit too.
    return [
        str(msgspec.json.decode(entry.details)["new_task_id"])
        async for page in every(lambda place: client.list_audit(task_id, after=place))
        for entry in page.entries
        if entry.action == "task.retry"
    ]
