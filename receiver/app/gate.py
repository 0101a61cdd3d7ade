"""The *gate* of an App's worker: the hooks that Orbit's runner calls before and after each task.

They do three things:

- They keep a revoked (cancelled) task from running.
- They apply `back_pressure` to `exactly_once` tasks.
- They tell Orbit which results nobody waits for, so that it can deliver those later, in batches.

The function of an `exactly_once` task, its *body*, runs in the receiver, after the worker has handed the payload back
as the result. Revocations are only checked in the worker, never before a body. Otherwise, a replay of results after a
restore would lose the rows of a body whose revocation came too late.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from orbit.sdk.runner.outcome import Withdrew
from orbit.sdk.runner.service import registry_of
from receiver.app import exactly_once
from receiver.flows.outcome import has_only_states
from receiver.outbox.revoked import RevocationLookup
from receiver.records.revocations.rows import REVOKED, make_target

if TYPE_CHECKING:
    from collections.abc import Callable

    from orbit.protocol.json.strict import Value
    from orbit.protocol.worker.assignment import AssignedTask
    from orbit.sdk.runner.call import AnyCall
    from orbit.sdk.runner.outcome import Word
    from receiver.app.back_pressure import BackPressure
    from receiver.app.definition import App
    from receiver.outbox.revoked import RevocationReader
    from receiver.records.revocations.rows import Revocation


class AppGate:
    """Implements the runner's protocol `Gate`. A `Word` is an attempt's outcome, and None lets the task go on.

    `receiver work` sets the three attributes once its receiver has started.
    """

    def __init__(self, app: App) -> None:
        self._app = app
        self.has_blocked: Callable[[], bool] | None = None
        """Returns whether any task waits for others with `after`. It is None unless the receiver of this process has
        the App as its handler. Every result is urgent then, because another handler can do anything with it.
        """
        self.revoked: RevocationReader | None = None
        """None in a worker without the application's database."""
        self.back_pressure: BackPressure | None = None
        """None unless the receiver of this process runs `exactly_once` bodies."""

    def lookup_for(self, key: str | None, _payload_version: str, _payload: Value) -> RevocationLookup | None:
        """Return the query for a task's revocations, or None if it cannot be revoked. Celery's gate overrides this."""
        return RevocationLookup(key, (make_target("key", key),), reach_s=0) if key else None

    async def check(self, task: AssignedTask) -> Word | None:
        """Withdraw a revoked task. Safe to cancel."""
        return Withdrew(REVOKED, None, asks=True) if await self._revocation_of(task) else None

    async def admit(self, task: AssignedTask) -> Word | None:
        """Let every task pass."""

    def began(self, task: AssignedTask, call: AnyCall) -> None:
        """Do nothing, because `cancel` does not stop a running task."""

    def ended(self, call: AnyCall) -> Word | None:
        """Return the handler's own outcome."""
        return call.word

    def try_report(self, task: AssignedTask, result: str | None) -> bool:
        """Whether a success can be reported now. Only a payload that is handed back can have to wait."""
        if self.back_pressure is None or not exactly_once.awaits_body(task.task_id, result):
            return True
        return self.back_pressure.try_send(task)

    async def wait_to_report(self, task: AssignedTask) -> None:
        """Wait until the receiver has room for another body. Safe to cancel."""
        if self.back_pressure is not None:
            await self.back_pressure.wait_to_send(task)

    def may_wait(self, task: AssignedTask, result: str | None) -> bool:
        """Whether a success can be delivered late, because no result function, body or other task waits for it."""
        if self.has_blocked is None or self.has_blocked():
            return False
        return self._is_only_stored(task.handler, task, result)

    def _is_only_stored(self, name: str, task: AssignedTask, result: str | None) -> bool:
        """Whether the receiver would store this success of the task `name` without running or sending anything."""
        if self._app.has_function_for_success(name):
            return False
        if result is None or not exactly_once.is_handed_back(task.task_id, result):
            return True
        return has_only_states(result)

    async def _revocation_of(self, task: AssignedTask) -> Revocation | None:
        lookup = self.lookup_for(task.key, task.payload_version, task.payload)
        return await self.revoked.find(lookup) if self.revoked and lookup else None


def gate_of(app: App) -> AppGate:
    """Return the gate that an extension has given the App, or else give it the usual one."""
    registry = registry_of(app)
    if not isinstance(registry.gate, AppGate):
        registry.gate = AppGate(app)
    return registry.gate
