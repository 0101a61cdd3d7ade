"""The *gate* of an App's worker: the hooks that Orbit's runner calls before and after each task."""

from __future__ import annotations

from typing import TYPE_CHECKING

from orbit.protocol import marker
from orbit.sdk.runner.outcome import Withdrew
from orbit.sdk.runner.service import registry_of
from receiver.app.revoked import NOT_REVOCABLE, RevocationLookup
from receiver.flows.outcome import has_only_states
from receiver.outbox.records.revocations import REVOKED, make_target

if TYPE_CHECKING:
    from collections.abc import Callable

    from orbit.protocol.json.strict import Value
    from orbit.protocol.worker.assignment import AssignedTask
    from orbit.sdk.runner.call import AnyCall
    from orbit.sdk.runner.outcome import HandlerOutcome
    from receiver.app.definition import App
    from receiver.app.revoked import RevocationReader
    from receiver.outbox.records.revocations import Revocation


class AppGate:
    """Implements the runner's protocol `Gate`. A `HandlerOutcome` ends the attempt, and None lets it go on."""

    def __init__(self, app: App) -> None:
        self._app = app
        self.has_blocked: Callable[[], bool] | None = None
        """Returns whether any task in the outbox waits for other tasks (the option `after`), and so may need a result
        at once. It is None unless the receiver of this process passes its results to this App. While it is None, no
        result is delayed, because we cannot know what another result handler does with it.
        """
        self.revoked: RevocationReader | None = None
        """Reads revocations from the application's database. None in a worker that has no such database."""

    def lookup_for(self, key: str | None, _payload_version: str, _payload: Value) -> RevocationLookup | None:
        """Return the query for a task's revocations, or None if it cannot be revoked."""
        # With `reach_s=0`, a revocation does not apply to a task that is sent later with the same key.
        return RevocationLookup(key, (make_target("key", key),), reach_s=0) if key else None

    async def check(self, task: AssignedTask) -> HandlerOutcome | None:
        """Return an outcome for a task that has a stored result or is revoked, so that it does not run.

        Safe to cancel.
        """
        lookup = self.lookup_for(task.key, task.payload_version, task.payload)
        if self.revoked is None or not (lookup or self.revoked.names):
            return None
        revocation, stored_outcome = await self.revoked.find_obstacles(lookup or NOT_REVOCABLE, task.task_id)
        return stored_outcome or (Withdrew(REVOKED, None, asks=True) if revocation else None)

    async def admit(self, task: AssignedTask) -> HandlerOutcome | None:
        """Let every task start."""

    def began(self, task: AssignedTask, call: AnyCall) -> None:
        """Do nothing. This hook notes that a task has begun, but an App's `cancel` does not stop a running task."""

    def ended(self, call: AnyCall) -> HandlerOutcome | None:
        return call.outcome

    def may_wait(self, task: AssignedTask, result: str | None) -> bool:
        """Whether a success can be delivered late, because no result function or other task waits for it."""
        if self.has_blocked is None or self.has_blocked():
            return False
        return self._is_only_stored(task.handler, task, result)

    def _is_only_stored(self, name: str, task: AssignedTask, result: str | None) -> bool:
        if self._app.has_function_for_success(name):
            return False
        if result is None or marker.tag_of(task.task_id, result) is None:
            return True
        # The marked result has what our Celery result backend wants written when it is stored. Nothing waits if that is
        # only Celery's task states, such as SUCCESS: there is then no next task to send, and no report to a chord.
        return has_only_states(result)

    async def _revocation_of(self, task: AssignedTask) -> Revocation | None:
        lookup = self.lookup_for(task.key, task.payload_version, task.payload)
        return await self.revoked.find(lookup) if self.revoked and lookup else None


def gate_of(app: App) -> AppGate:
    registry = registry_of(app)
    if not isinstance(registry.gate, AppGate):
        registry.gate = AppGate(app)
    return registry.gate
