"""What a framework decides about an attempt in the worker's own process, wherever its handler runs."""

from __future__ import annotations

from typing import TYPE_CHECKING, Protocol

if TYPE_CHECKING:
    from orbit.protocol.worker.assignment import AssignedTask
    from orbit.sdk.runner.call import AnyCall
    from orbit.sdk.runner.outcome import HandlerOutcome


class Gate(Protocol):
    """Stands between a confirmed start and the handler. Only for the event loop's thread; not for applications."""

    async def check(self, task: AssignedTask) -> HandlerOutcome | None:
        """Return None to go on, or else the attempt's outcome. It runs beside the start, so it may change nothing."""

    async def admit(self, task: AssignedTask) -> HandlerOutcome | None:
        """The same, after the start and just before the handler. Both are cancelled if the attempt must stop."""

    def began(self, task: AssignedTask, call: AnyCall) -> None:
        """Note that the handler was called."""

    def ended(self, call: AnyCall) -> HandlerOutcome | None:
        """Note that the attempt is about to be reported, and return the outcome that counts."""

    def may_wait(self, task: AssignedTask, result: str | None) -> bool:
        """Whether nobody waits for this success, so that Orbit can deliver it with the next batch."""
