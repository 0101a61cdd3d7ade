"""The two hooks that `exactly_once` has on the event's path: the queue's observer, and the rules for retries."""

from __future__ import annotations

from typing import TYPE_CHECKING

from receiver.app.detection import is_app
from receiver.exactly_once.own_retries import OwnRetries

if TYPE_CHECKING:
    from receiver.core.handler.transaction import OnResult
    from receiver.exactly_once.back_pressure import BackPressure

__all__ = ["OwnRetries", "install_back_pressure"]


def install_back_pressure(handler: OnResult | None, transactions: int) -> BackPressure | None:
    """Slow this process's worker down while too many bodies wait to run. Return the observer that the queue must tell.

    A worker only hands such a task back, so it can take them faster than the inbox runs them.
    """
    if not is_app(handler) or not handler.has_bodies:
        return None
    # A process with a plain handler need not load these.
    from receiver.app.gate import gate_of
    from receiver.exactly_once.back_pressure import BackPressure

    gate_of(handler).back_pressure = back_pressure = BackPressure(transactions)
    return back_pressure
