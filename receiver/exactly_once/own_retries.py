"""Carry out the retry decisions of functions that have their own retry rules, such as `exactly_once` Celery tasks.

After `Retrying`, the delivery is released with the function's own delay. After `GivingUp`, the failure is recorded in
the quarantine, and the delivery is discarded in Orbit. See `receiver.core.inbox.attempts`.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Sequence
from functools import partial
from typing import TYPE_CHECKING, Any, Final

from orbit.mysql.errors import DatabaseError
from orbit.protocol.errors import ErrorCode
from orbit.runtime.logs import get_logger
from orbit.runtime.retry import retry
from orbit.sdk import HTTPError, OrbitError, RetryLater, new_operation_key
from orbit.sdk.usercode.exceptions import class_name, line_of
from receiver.core.consume.deliveries import RetryRules
from receiver.core.handler.hand_backs import CELERY_BODIES, handed_back_versions
from receiver.core.inbox.attempts import RETRYING, GivingUp, Retrying
from receiver.core.inbox.decision import Pause, Release, retry_delay
from receiver.core.inbox.outcome import Discarded, HandlerFailed, Outcome
from receiver.core.quarantine.refusal import GIVEN_UP_SUFFIX, RefusedEvent
from receiver.core.quarantine.rows import CALL_S
from receiver.core.setup.admission import Refusal
from receiver.exactly_once.giving_up import give_up

if TYPE_CHECKING:
    from orbit.sdk import Delivery, OrbitClient
    from receiver.core.quarantine.rows import Quarantine
    from receiver.core.restore.fence import Fence

_EXTRA_ATTEMPTS: Final = 10
_DELAY_UNTIL_DISCARD_S: Final = 60
"""The delay of a delivery that will be discarded. Orbit can only discard one while it waits after a release."""
_DISCARD_BACKOFF_S: Final = (0.05, 0.25, 1, 2)

_log: Final = get_logger("receiver.consume.own_retries")  # users' filters know this name


class OwnRetries(RetryRules):
    """The rules for one batch of deliveries.

    The methods are safe to cancel and raise nothing. What they leave undone shows in the next delivery or in `status`.
    """

    def __init__(
        self,
        client: OrbitClient,
        quarantine: Quarantine,
        fence: Fence,
        exception_fields: Callable[[Exception], dict[str, Any]],
    ) -> None:
        self._client = client
        self._quarantine = quarantine
        self._fence = fence
        self._exception_fields = exception_fields
        self._given_up: list[str] = []

    async def release_for(self, deliveries: Sequence[Delivery], decision: Release | Pause) -> Exception | None:
        """Return the release that a function has asked for, if any, and note the deliveries to discard."""
        error = decision.error
        if isinstance(error, HandlerFailed) and isinstance(error.error, Retrying | GivingUp):
            (delivery,) = deliveries  # such a function is called for one event
            release = await self._prepare_release(delivery, error.error, has_decrypted=error.has_decrypted)
            if release.discarded:
                self._given_up.append(delivery.delivery_id)
            return release
        if isinstance(error, Discarded):
            # A Celery task may have given up in a process that died before it told Orbit. No operator would finish
            # that discard.
            self._given_up += [
                delivery.delivery_id for delivery in deliveries if handed_back_versions(delivery.event) in CELERY_BODIES
            ]
        return None

    async def _prepare_release(
        self, delivery: Delivery, decision: Retrying | GivingUp, *, has_decrypted: bool
    ) -> RetryLater:
        """Prepare the release of a delivery, and return the exception that tells the SDK to release it.

        The cause RETRYING marks a retry that the function has asked for, and `discarded` one that `finish` ends.
        """
        event, error = delivery.event, decision.error
        # The reason says "the task has given up". A retry only logs `failure.signature`, which is the exception's class
        # and line without that reason.
        failure = HandlerFailed(
            event.event_id, class_name(error), line_of(error), errno=None, reason=GIVEN_UP_SUFFIX, error=error
        )
        failure.has_decrypted = has_decrypted
        log_fields = {
            "event_id": event.event_id,
            "key": event.key,
            "handler": event.handler,
            "attempt": delivery.attempt,
        }
        if isinstance(decision, Retrying):
            _log.info("task will be tried again", **log_fields, delay_s=decision.delay_s, reason=failure.signature)
            await self._grant_attempts_if_needed(delivery)
            return RetryLater(decision.delay_s, cause=RETRYING)
        try:
            # Before the entry is written, because a dump that is being loaded may have one with the same key.
            await self._quarantine.lane.read(self._fence.check, budget_s=CALL_S)
            refused = RefusedEvent.from_error(delivery.delivery_id, event, Outcome.HANDLER_FAILED, failure)
            await self._quarantine.keep(refused, even_if_full=True)
            # This marks the new entry as discarded, and sends the task that runs Celery's failure hooks.
            await give_up(self._quarantine, self._fence, delivery.delivery_id, event, decision.end)
        except Refusal as refusal:
            # The body may only have failed because it met half-restored tables, so this try does not count.
            _log.warning("failure of a task not recorded", **log_fields, reason=str(refusal))
            return RetryLater(retry_delay(delivery.attempt), started=False)
        except DatabaseError as problem:
            # Nothing may be discarded without that record, so the delivery comes again like any that has failed.
            _log.warning("failure of a task not recorded", **log_fields, reason=str(problem))
            return RetryLater(retry_delay(delivery.attempt), cause=f"{failure.outcome}: {failure.signature}")
        _log.error(
            "task has failed for good", **log_fields, reason=failure.signature, **self._exception_fields(failure)
        )
        return RetryLater(_DELAY_UNTIL_DISCARD_S, discarded=True)

    async def _grant_attempts_if_needed(self, delivery: Delivery) -> None:
        """Give a delivery more attempts at its last one, because a task may allow more tries than the subscription."""
        if delivery.attempt < delivery.attempt_budget:
            return
        try:
            await self._client.grant(new_operation_key(), delivery.delivery_id, _EXTRA_ATTEMPTS)
        except OrbitError as error:
            _log.warning("no more attempts granted", delivery_id=delivery.delivery_id, reason=str(error))

    async def finish(self) -> None:
        """Discard released deliveries in Orbit too, because only that outlasts a restore of the receiver's database."""
        for delivery_id in self._given_up:
            try:
                await self._discard_when_released(delivery_id)
            except OrbitError as error:
                _log.warning("delivery not discarded in Orbit", delivery_id=delivery_id, reason=str(error))

    async def _discard_when_released(self, delivery_id: str) -> None:
        """Discard a delivery, and try again with backoff while Orbit has not committed its release yet.

        The release goes over the consumer's socket, and nothing confirms it.
        """
        await asyncio.sleep(_DISCARD_BACKOFF_S[0])
        await retry(partial(self._client.discard_delivery, delivery_id), _delay_while_leased)


def _delay_while_leased(error: Exception, tries: int) -> float | None:
    is_leased = isinstance(error, HTTPError) and error.code == ErrorCode.STATE_CONFLICT
    return _DISCARD_BACKOFF_S[tries] if is_leased and tries < len(_DISCARD_BACKOFF_S) else None
