"""Let only one Orbit application submit a queue's tasks from the outbox.

Orbit recognises a key only within one application, and any waiting row may have been sent already. So the first
receiver that can submit records itself in `receiver_state`, and the outbox then belongs to its application. Only
`take_over` changes that.

A receiver is recorded with its subscription's id. That belongs to one application for ever, and outlives credentials.
Everything here is safe to cancel and to repeat, and raises OrbitError and DatabaseError.
"""

from __future__ import annotations

from functools import partial
from typing import TYPE_CHECKING, Final, TypeAlias

import msgspec

from orbit.protocol.errors import ErrorCode
from orbit.protocol.http.permissions import Permission
from orbit.sdk import HTTPError, SubmitTask
from receiver.core.records import state
from receiver.core.records.outbox.transitions import REFUSE_WAITING

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable, Sequence

    from orbit.mysql.lane import Lane
    from orbit.mysql.pool import LanePool
    from orbit.mysql.transaction import Transaction
    from orbit.sdk import OrbitClient
    from receiver.core.settings import ConsumeSettings

    Commit: TypeAlias = Callable[[Callable[[Transaction], Awaitable[None]]], Awaitable[None]]

_Senders: TypeAlias = dict[str, str | None]
"""By receiver name, its subscription's id, or None if it leaves the outbox to others."""
NOTE: Final = "outbox_senders"

TAKE_OVER_ADVICE: Final = (
    "keep a receiver of that application running, or give this one its credentials. To submit with this application"
    " instead, let the other one's tasks finish, run `receiver bind --take-outbox`, and restart this receiver"
)
_MAY_HAVE_BEEN_SENT: Final = (
    "it was waiting when this Orbit application took the outbox over. The earlier one may have submitted it, and Orbit"
    " would not recognise the key. With that one's credentials, run `orbit task show --key KEY`: discard the row if"
    " the task exists, and otherwise retry it"
)


def describe_other_senders(names: Sequence[str]) -> str:
    return f"this receiver leaves the outbox to another Orbit application, that of {', '.join(names)}"


def subscription_ids_in(note: str | None) -> list[str]:
    return [subscription_id for subscription_id in _decode(note).values() if subscription_id]


async def require_submit_permission(client: OrbitClient) -> None:
    """Raise HTTPError if the credential lacks the permission tasks:submit, by submitting an invalid task.

    Only Orbit can tell, because a credentials file says nothing about ORBIT_TOKEN. Orbit checks the permission before
    it reads the request, and then refuses a task without a handler. So nothing is stored, and the key stays free.
    """
    invalid = SubmitTask(
        queue_id=client.credentials.queue_id,
        handler="",
        handler_version="",
        payload_version="",
        payload=msgspec.Raw(b"0"),
    )
    try:
        await client.submit_task("receiver-doctor", invalid)
    except HTTPError as error:
        if error.code != ErrorCode.INVALID_ARGUMENT:
            raise


class Senders:
    """The record of a queue's senders, as one receiver sees it."""

    def __init__(
        self,
        client: OrbitClient,
        lane: Lane | LanePool,
        settings: ConsumeSettings,
        budget_s: float = state.CALL_TIMEOUT_S,
    ) -> None:
        self._client, self._lane, self._settings, self._budget_s = client, lane, settings, budget_s
        self._scope = {**settings.scope, "consumer_name": state.SHARED_OWNER}
        self._own_ids = {settings.subscription_id}
        """Subscriptions that are known to be of this receiver's application."""

    async def find_others(self) -> list[str]:
        """Return the receivers to which this one must leave the outbox, or none if it may send."""
        return await self._others_in(await self._read())

    async def confirm(self, commit: Commit) -> list[str]:
        """Like `find_others`, for a relay that has read rows, and is about to send them.

        It waits for a `take_over` in progress. So if this finds nobody, any later one sees those rows.
        """
        while not any((senders := await self._read_after_take_over(commit)).values()):
            await require_submit_permission(self._client)
            await self._record(commit, can_submit=True)
        return await self._others_in(senders)

    async def register(self, commit: Commit) -> None:
        """Record a receiver that starts. If its credentials do not list tasks:submit, its relay does so when needed."""
        if not self._settings.embedded:  # there is only one application
            await self._record(commit, can_submit=Permission.TASKS_SUBMIT in self._settings.credentials.permissions)

    async def take_over(self, commit: Commit) -> None:
        """Give the outbox to this application. If another had it, set the waiting rows aside for an operator."""
        await require_submit_permission(self._client)
        while await self._others_in(before := await self._read()):
            await commit(partial(self._replace, before=before, after=self._as_sender(before), sets_aside=True))

    async def _record(self, commit: Commit, *, can_submit: bool) -> None:
        name = self._settings.consumer_name
        before = await self._read()
        while True:
            if await self._others_in(before):
                after = {name: None} | before
            else:
                # Nobody may leave the outbox to a receiver that is not known to be able to submit.
                after = self._as_sender(before) if can_submit or any(before.values()) else before
            if after == before:
                return
            await commit(partial(self._replace, before=before, after=after, sets_aside=False))
            before = await self._read()

    def _as_sender(self, senders: _Senders) -> _Senders:
        """Return the record with this receiver, and without those of other applications."""
        kept = {name: recorded if recorded in self._own_ids else None for name, recorded in senders.items()}
        return kept | {self._settings.consumer_name: self._settings.subscription_id}

    async def _others_in(self, senders: _Senders) -> list[str]:
        recorded = {name: subscription_id for name, subscription_id in senders.items() if subscription_id}
        if not self._own_ids.issuperset(recorded.values()):
            own = await self._client.list_subscriptions()
            self._own_ids |= {subscription.subscription_id for subscription in own.subscriptions}
        return sorted(recorded) if self._own_ids.isdisjoint(recorded.values()) else []

    async def _replace(self, transaction: Transaction, before: _Senders, after: _Senders, *, sets_aside: bool) -> None:
        """Do nothing if the record has changed."""
        if _decode(await state.setdefault(transaction, self._scope, NOTE, "")) == before:
            await state.write(transaction, self._scope, NOTE, msgspec.json.encode(after).decode())
            if sets_aside:
                await transaction.execute(
                    REFUSE_WAITING, {"queue_id": self._scope["queue_id"], "reason": _MAY_HAVE_BEEN_SENT}
                )

    async def _read(self) -> _Senders:
        read = partial(state.read, scope=self._scope, name=NOTE)
        return _decode(await self._lane.read(read, budget_s=self._budget_s))

    async def _read_after_take_over(self, commit: Commit) -> _Senders:
        """OceanBase refuses even a shared lock on a connection that only reads. MySQL saves a round trip there."""
        texts: list[str | None] = []

        async def read(transaction: Transaction) -> None:
            texts.append(await state.read_after_writer(transaction, self._scope, NOTE))

        async def read_on_mysql(transaction: Transaction) -> None:
            if not transaction.is_oceanbase:
                await read(transaction)

        await self._lane.read(read_on_mysql, budget_s=self._budget_s)
        if not texts:
            await commit(read)
        return _decode(texts[-1])


def _decode(text: str | None) -> _Senders:
    return msgspec.json.decode(text or "{}", type=_Senders)
