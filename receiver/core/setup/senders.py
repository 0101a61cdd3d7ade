"""Decide which receivers of a queue may submit the outbox's tasks.

Orbit recognises a key only within one application, and any waiting row may have been sent already. So a new receiver
of another application leaves the outbox to those that were there before it. A name that has been sending goes on.

A receiver is recorded with its subscription's id. That belongs to one application for ever, and outlives credentials.
Everything here is safe to cancel and to repeat.
"""

from __future__ import annotations

from functools import partial
from typing import TYPE_CHECKING, Final, TypeAlias

import msgspec

from orbit.protocol.http.permissions import Permission
from receiver.core.records import state

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable, Sequence

    from orbit.mysql.lane import Lane
    from orbit.mysql.pool import LanePool
    from orbit.mysql.transaction import Transaction
    from orbit.sdk import OrbitClient
    from receiver.core.settings import ConsumeSettings, Settings

    Commit: TypeAlias = Callable[[Callable[[Transaction], Awaitable[None]]], Awaitable[None]]

_Senders: TypeAlias = dict[str, str | None]
"""By receiver name, its subscription's id, or None if it leaves the outbox to others."""
_NOTE: Final = "outbox_senders"

TAKE_OVER_ADVICE: Final = (
    "keep a receiver of that application running, or give this one its credentials. To submit with this application"
    " instead, let the other one's tasks finish, stop it, run `receiver bind`, and restart this one"
)


def describe_other_senders(names: Sequence[str]) -> str:
    return f"this receiver leaves the outbox to another Orbit application, that of {', '.join(names)}"


async def read_other_senders(
    lane: Lane | LanePool, settings: Settings, budget_s: float = state.CALL_TIMEOUT_S
) -> list[str]:
    """Return the receivers to which this one leaves the outbox, or none if it sends. Raises NotCommitted."""
    senders = await _read(lane, settings, budget_s)
    if senders.get(settings.consumer_name, "") is not None:
        return []
    return sorted(name for name, subscription_id in senders.items() if subscription_id)


async def register(
    client: OrbitClient, lane: Lane, settings: ConsumeSettings, commit: Commit, *, is_new: bool, force: bool = False
) -> None:
    """Record whether this receiver sends. With `force`, it does. Raises OrbitError and DatabaseError.

    `is_new` says that its name has no database id yet, so call this before that is stored.
    """
    if settings.embedded:  # there is only one application
        return
    name = settings.consumer_name
    while True:
        before = await _read(lane, settings)
        after = {other: subscription_id for other, subscription_id in before.items() if other != name}
        has_been_sending = before[name] is not None if name in before else not is_new
        if not (force or has_been_sending) and await _are_of_other_applications(client, after):
            after[name] = None
        elif Permission.TASKS_SUBMIT in settings.credentials.permissions:
            # Nobody may leave the outbox to a receiver that is not known to be able to submit.
            after[name] = settings.subscription_id
        if after == before:
            return
        await commit(partial(_replace_if_unchanged, settings=settings, before=before, after=after))
        if (await _read(lane, settings)).get(name, "") != before.get(name, ""):
            return


async def _are_of_other_applications(client: OrbitClient, senders: _Senders) -> bool:
    if not any(senders.values()):
        return False
    own = await client.list_subscriptions()
    return {subscription.subscription_id for subscription in own.subscriptions}.isdisjoint(senders.values())


async def _replace_if_unchanged(
    transaction: Transaction, settings: Settings, before: _Senders, after: _Senders
) -> None:
    if _decode(await state.setdefault(transaction, _scope(settings), _NOTE, "")) == before:
        await state.write(transaction, _scope(settings), _NOTE, msgspec.json.encode(after).decode())


async def _read(lane: Lane | LanePool, settings: Settings, budget_s: float = state.CALL_TIMEOUT_S) -> _Senders:
    read = partial(state.read, scope=_scope(settings), name=_NOTE)
    return _decode(await lane.read(read, budget_s=budget_s))


def _decode(text: str | None) -> _Senders:
    return msgspec.json.decode(text or "{}", type=_Senders)


def _scope(settings: Settings) -> dict[str, str]:
    return {**settings.scope, "consumer_name": state.SHARED_OWNER}
