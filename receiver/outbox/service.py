"""Runs the relay in a receiver."""

from __future__ import annotations

from functools import partial
from typing import TYPE_CHECKING, Any, Final, Never

from orbit.runtime.logs import get_logger
from receiver.core.observe.service import Service
from receiver.core.setup.senders import TAKE_OVER_ADVICE, describe_other_senders, read_other_senders
from receiver.outbox.relay import Relay
from receiver.outbox.reused_keys import hold_reused_keys

if TYPE_CHECKING:
    from collections.abc import Coroutine

    from receiver.core.consume.services import Services

_log: Final = get_logger("receiver.consume.run")  # users' filters know this name


class RelayService(Relay, Service):
    def __init__(self, services: Services) -> None:
        self._settings, self._probe = services.settings, services.database.probe
        losses = services.loss_check.permanent_losses
        removed_until = _nothing_removed if self._settings.embedded else losses.removed_until
        super().__init__(services.client, services.database.lanes, removed_until, services.draining)
        if not self._settings.embedded:  # an embedded Orbit loses its tasks together with their rows
            self.hold_reused_keys = partial(
                hold_reused_keys, services.client, services.database.lanes, self._settings.subscription_id
            )

    async def start(self) -> None:
        if other_senders := await read_other_senders(self._probe.lane, self._settings):
            self.may_send = False
            _log.warning("outbox not relayed", reason=describe_other_senders(other_senders), todo=TAKE_OVER_ADVICE)

    def loops(self) -> list[Coroutine[Any, Any, Never]]:
        election = [self.leadership.run(self._settings.allowance, self._draining)] if self.may_send else []
        return [self.run(), *election]


async def _nothing_removed() -> None:
    """Return None, which tells the relay that Orbit has not removed any old tasks.

    A restore can bring back outbox rows that were already submitted. A separate Orbit may have removed those tasks and
    their idempotency keys since, so the relay asks up to which time it has. An embedded Orbit is restored together with
    the outbox, so that cannot happen, and this function replaces the query.
    """
