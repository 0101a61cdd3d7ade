"""Runs the relay in a receiver."""

from __future__ import annotations

from contextlib import suppress
from functools import partial
from typing import TYPE_CHECKING, Any, Final, Never

from orbit.mysql.errors import CommitUnconfirmed, NotCommitted
from orbit.runtime.logs import get_logger
from orbit.sdk import OrbitError
from receiver.core.observe.service import Service
from receiver.core.records.outbox.states import RowState
from receiver.core.setup.senders import TAKE_OVER_ADVICE, Senders, describe_other_senders
from receiver.outbox.outcome import MAX_REASON_LENGTH, classify_answer
from receiver.outbox.records.claims import SendResult
from receiver.outbox.relay import CALL_TIMEOUT_S, Relay

if TYPE_CHECKING:
    from collections.abc import Coroutine, Sequence

    from receiver.core.consume.services import Services

_log: Final = get_logger("receiver.consume.run")  # users' filters know this name


class RelayService(Relay, Service):
    def __init__(self, services: Services) -> None:
        self._settings = services.settings
        self._senders = Senders(services.client, services.database.lanes, services.settings, CALL_TIMEOUT_S)
        self._senders_at_start = Senders(services.client, services.database.probe.lane, services.settings)
        losses = services.loss_check.permanent_losses
        removed_until = _nothing_removed if self._settings.embedded else losses.removed_until
        super().__init__(services.client, services.database.lanes, removed_until, services.draining)
        if not self._settings.embedded:  # an embedded Orbit loses its tasks together with their rows
            self._sender.subscription_id = self._settings.subscription_id
            self._sender.hold_back = self._hold_back_unless_sender

    async def start(self) -> None:
        with suppress(OrbitError):  # the first batch asks again
            if other_senders := await self._senders_at_start.find_others():
                self._leave_outbox_to(other_senders)

    async def _hold_back_unless_sender(self) -> SendResult | None:
        """Another application can take the outbox over while this relay runs."""
        try:
            other_senders = await self._senders.confirm(partial(self._lanes.run, budget_s=CALL_TIMEOUT_S))
        except OrbitError as error:
            return classify_answer(error, is_only_task=False)._replace(state=RowState.WAITING)
        except (NotCommitted, CommitUnconfirmed) as error:
            return SendResult(RowState.WAITING, str(error)[:MAX_REASON_LENGTH])
        if not other_senders:
            return None
        self._leave_outbox_to(other_senders)
        return SendResult(RowState.WAITING)

    def _leave_outbox_to(self, other_senders: Sequence[str]) -> None:
        if self.may_send:
            self.may_send = False
            self.leadership.withdraw()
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
