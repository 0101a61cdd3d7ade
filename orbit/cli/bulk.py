"""Change many tasks: first collect their ids, then make one call for each.

Nothing is changed before the list is complete, so a command never finds the tasks that it has made itself.
"""

from __future__ import annotations

import asyncio
from collections import Counter
from collections.abc import Awaitable, Callable, Collection, Iterable, Sequence
from dataclasses import dataclass, field
from functools import partial
from typing import Final

import msgspec

from orbit.cli.pages import PAGE, every
from orbit.cli.run import Failed, say
from orbit.cli.selection import Kind, Selection
from orbit.cli.task_ids import task_to_change
from orbit.protocol.celery import ANNOUNCEMENTS, ID_LABEL, PAYLOAD_VERSION
from orbit.protocol.errors import ErrorCode
from orbit.runtime.process.lifetime import undone_by_signal
from orbit.sdk import HTTPError, OrbitClient, OrbitError, Task, TaskState, TaskSummary
from orbit.sdk.http.waiting import patiently
from orbit.terminal.printer import Printer
from orbit.terminal.progress import progress

AT_ONCE: Final = 8
"""The number of calls in progress. More would take the node's database connections from its workers."""
PATIENCE_S: Final = 5.0
"""A call is repeated for this time if its error is temporary, so that a rate limit does not stop the command."""
CHANGED: Final = "changed_meanwhile"


@dataclass(slots=True)
class Plan:
    """The ids of the tasks to change, each with its `effect_uncertain`, and the number of other tasks by reason.

    `searched` has the kinds of all tasks that --all has looked at, also of those that it has not selected.
    `celery_ids` has Celery's id for each task that was taken, if it is a run of a Celery task.
    """

    tasks: dict[str, bool] = field(default_factory=dict)
    skipped: Counter[str] = field(default_factory=Counter)
    searched: set[Kind] = field(default_factory=set)
    celery_ids: dict[str, str] = field(default_factory=dict)

    def add(self, task: Task | TaskSummary, reason_to_skip: str | None) -> None:
        """Take a task, unless there is a reason to skip it."""
        if reason_to_skip is None:
            self.tasks[task.task_id] = task.effect_uncertain
            if task.payload_version == PAYLOAD_VERSION and task.handler not in ANNOUNCEMENTS:
                self.celery_ids[task.task_id] = task.labels.get(ID_LABEL, "")
        else:
            self.skipped[reason_to_skip] += 1


@dataclass(frozen=True, slots=True, kw_only=True)
class Change:
    """What a command does with each task.

    `call` must be safe to repeat, and returns one of `outcomes`, or CHANGED. `states` are those in which it is allowed.
    `skip_listed` and `skip_named` return the reason to leave a task alone, for --all and for a given id.
    `check_plan` gets the complete plan, and can take tasks out of it. With `names_refusals`, the command prints why the
    node has refused a task, because the reason can be another task.
    """

    verb: str
    outcomes: Sequence[str]
    states: Collection[TaskState]
    call: Callable[[OrbitClient, str], Awaitable[str]]
    skip_listed: Callable[[TaskSummary], str | None]
    skip_named: Callable[[OrbitClient, str], Awaitable[str | None]] | None = None
    check_plan: Callable[[OrbitClient, Plan], Awaitable[None]] | None = None
    repeats_effects: bool = False
    names_refusals: bool = False


async def plan_all(client: OrbitClient, change: Change, states: Iterable[TaskState], selection: Selection) -> Plan:
    """Collect the selected tasks in these states. Safe to cancel."""
    plan = Plan()
    for state in states:
        read = partial(selection.page, client, state, limit=PAGE)
        async for page in every(read):
            plan.searched.update(map(Kind.of_task, page.tasks))
            for task in filter(selection.has, page.tasks):
                plan.add(task, change.skip_listed(task))
    return plan


async def plan_named(client: OrbitClient, change: Change, task_ids: Iterable[str]) -> Plan:
    """Look at each of these tasks. Raises Failed if one does not exist. Safe to cancel."""
    plan = Plan()

    async def look(typed: str) -> None:
        try:
            task_id = await task_to_change(client, typed)
        except Failed as error:
            raise Failed(f"nothing was changed, because {error}") from None
        task = await client.get_task(task_id)
        if task.state not in change.states:
            plan.add(task, f"in the state {task.state.value}")
        else:
            plan.add(task, await change.skip_named(client, task_id) if change.skip_named else None)

    await _for_each(dict.fromkeys(task_ids), look)
    return plan


async def carry_out(client: OrbitClient, change: Change, plan: Plan, out: Printer, *, dry_run: bool) -> None:
    """Say what will be done, do it, and print the numbers. After a cancellation, each task is changed or untouched."""
    total = len(plan.tasks)
    say(f"tasks to {change.verb}: {total}")
    if change.repeats_effects and (uncertain := sum(plan.tasks.values())):
        say(f"{uncertain} of them may already have had their effect, which can then happen twice")
    for reason, number in plan.skipped.items():
        say(f"skipped {number}: {reason}")
    if plan.skipped and not total:
        say(f"nothing to {change.verb}: every task that was found is skipped")
    counts = {f"would_{change.verb}": total} if dry_run else await _change_all(client, change, plan.tasks)
    out(msgspec.Raw(msgspec.json.encode(counts | {"skipped": plan.skipped.total()})))


async def _change_all(client: OrbitClient, change: Change, task_ids: Collection[str]) -> dict[str, int]:
    counts = dict.fromkeys((*change.outcomes, CHANGED), 0)

    async def change_one(task_id: str) -> None:
        try:
            outcome = await change.call(client, task_id)
        except HTTPError as error:
            # A task that was there and is not found has ended, and the retention has removed it.
            if error.code not in {ErrorCode.STATE_CONFLICT, ErrorCode.NOT_FOUND}:
                raise
            if change.names_refusals and error.code == ErrorCode.STATE_CONFLICT:
                say(f"{task_id}: {error.message}")
            outcome = CHANGED
        counts[outcome] += 1
        shown(1)

    def say_how_far() -> None:
        # A call that has no answer yet may have changed its task too.
        done = f"at least {sum(counts.values())} of {len(task_ids)} tasks"
        say(f"stopped after {done}; to go on, run the same command again, which is safe")

    try:
        # A signal ends the process without an exception.
        with undone_by_signal(say_how_far), progress(change.verb, len(task_ids)) as shown:
            await _for_each(task_ids, change_one)
    except (OrbitError, asyncio.CancelledError):
        say_how_far()
        raise
    return counts


async def _for_each(task_ids: Iterable[str], work: Callable[[str], Awaitable[None]]) -> None:
    """Call `work` for each id. After an error, let the calls in progress end, begin no other, and raise it."""
    left = iter(task_ids)
    errors: list[Exception] = []

    async def take_turns() -> None:
        while not errors and (task_id := next(left, None)) is not None:
            try:
                await patiently(partial(work, task_id), PATIENCE_S)
            except (OrbitError, Failed) as error:
                errors.append(error)

    await asyncio.gather(*(take_turns() for _ in range(AT_ONCE)))
    if errors:
        raise errors[0]
