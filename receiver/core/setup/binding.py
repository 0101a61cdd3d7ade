"""Bind a subscription in Orbit to one receiver, so that a misconfigured process cannot take its events.

Orbit delivers each event of a subscription to only one process. A process with the wrong database or without the
handler would acknowledge events that then never reach the user's rows. The binding, which Orbit stores, prevents that.
It has the receiver's name, the identity of its database, and whether it uses a handler. The first start creates it,
later starts check it, and `receiver bind` replaces it.

A database is identified by a random id in `receiver_state`, which replicas and dumps take with them. A dump from before
the first start has no id. It is identified by its location instead: the same server and database name as at the last
start. Orbit also remembers whether there is a handler, because such a dump does not say so.

A copy, as for staging, has the id too. So the database's name is stored beside the id, and a database that has another
name by now is refused. The server does not count, because a failover changes it. `receiver bind` gives a copy a new id,
so that the original is refused from then on.

Everything here is safe to cancel and to repeat. The id is committed before it is sent to Orbit, and on both sides the
first writer wins.
"""

from __future__ import annotations

from functools import partial
from typing import TYPE_CHECKING, Final, NamedTuple, TypeVar

from msgspec import UNSET

from orbit.error_numbers import LOCK_WAIT_TIMEOUT
from orbit.mysql.errors import NotCommitted
from orbit.mysql.statement import Statement
from orbit.protocol.json.values import new_id
from orbit.runtime.logs import get_logger
from orbit.sdk import Binding, BindSubscription, HTTPError
from receiver.core.records import state, unhandled
from receiver.core.records.access import retry_transient
from receiver.core.settings import SAME_HANDLER_VARIABLE
from receiver.core.setup import names, same_handler, senders

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable, Mapping, Sequence

    from orbit.mysql.lane import Lane
    from orbit.mysql.pool import LanePool
    from orbit.mysql.transaction import Transaction
    from orbit.sdk import OrbitClient, Subscription
    from receiver.core.settings import ConsumeSettings, Settings

HANDLER_NOTE: Final = "handler"
REBIND_ADVICE: Final = (
    "a further receiver needs `receiver init --subscribe`; if the change is intended, run: receiver bind"
)
SET_HANDLER_ADVICE: Final = (
    "set RECEIVER_HANDLER=module:function, also if your program passes the handler to a Receiver. With Django, use"
    " manage.py, or set DJANGO_SETTINGS_MODULE. Only if you have removed the handler for good, run: receiver bind"
)
_COPY_ADVICE: Final = (
    "if this copy replaces the original, stop the original's receivers, and run: receiver bind. Otherwise correct"
    " ORBIT_RECEIVER_DSN, or give the copy a queue of its own in Orbit"
)
_EMBEDDED_COPY_ADVICE: Final = (
    "correct ORBIT_RECEIVER_DSN. To work on the copy, which also runs the tasks that were waiting in the original, run:"
    " receiver bind"
)
_SAME_HANDLER_ADVICE: Final = (
    "instances of one receiver need the same RECEIVER_NAME, and a receiver for another purpose needs its own handler."
    " To rename a receiver, see `receiver bind --help`. Retire a name that you do not need with `orbit sub list` and"
    f" `orbit sub close SUBSCRIPTION_ID`. If both names are meant to have the handler, set {SAME_HANDLER_VARIABLE}=1"
)
_HOME_NOTE: Final = "database_name"
"""Its value is `ID:NAME`. It says nothing about another id, as after somebody has deleted the id of a copy."""

# With the port, because servers that were copied from one data directory share their UUID.
_LOCATION: Final = "LEFT(SHA2(CONCAT_WS('/', @@server_uuid, @@port, DATABASE()), 256), 32)"
_NAME: Final = "IF(@@lower_case_table_names, LOWER(DATABASE()), DATABASE())"
_READ_PLACE: Final = Statement(f"SELECT {_LOCATION}, {_NAME}")

T = TypeVar("T")

_log: Final = get_logger("receiver.setup.binding")  # users' filters know this name


class BindingRefused(Exception):
    """The name, the database or the handler is not that of the subscription's receiver. No event was taken.

    `reason` says what differs, and `todo` what to do about it. The message has both.
    """

    def __init__(self, reason: str = "", todo: str = "") -> None:
        super().__init__(f"{reason}; {todo}" if todo else reason)
        self.reason = reason
        self.todo = todo


class DatabaseIdentity(NamedTuple):
    """The identity of a receiver's database, and whether it has recorded that the receiver uses a handler.

    Without `has_state`, the account cannot read `receiver_state`, so only the location and the name are known.
    """

    location: str
    name: str
    database_id: str | None = None
    handler: bool = False
    has_state: bool = True
    embedded: bool = False
    home: str | None = None
    """The name of the database to which the id belongs. Releases before 0.14.0 have not stored it."""

    @property
    def is_copy(self) -> bool:
        return self.home not in {None, self.name}

    def matches(self, bound: Binding) -> bool:
        if self.is_copy:
            return False
        return self.location == bound.location if self.database_id is None else self.database_id == bound.database_id


def find_mismatch(
    bound: Binding | None, database: DatabaseIdentity, *, name: str, handler: bool
) -> BindingRefused | None:
    """Return why this receiver must not store the subscription's events, or None. No I/O."""
    if bound is not None and bound.name != name:
        reason = f"the subscription is bound to the receiver {bound.name}, but RECEIVER_NAME is {name}"
        return BindingRefused(reason, REBIND_ADVICE)
    if database.is_copy:
        reason = f"the database {database.name} is a copy of {database.home}, to which the receiver {name} is bound"
        return BindingRefused(reason, _EMBEDDED_COPY_ADVICE if database.embedded else _COPY_ADVICE)
    if bound is not None and not database.matches(bound):
        unknown = "" if database.has_state else ", which cannot identify itself without receiver_state"
        reason = f"the subscription is bound to another database than the one in ORBIT_RECEIVER_DSN{unknown}"
        return BindingRefused(reason, REBIND_ADVICE)
    if not handler and (database.handler or (bound is not None and bound.handler)):
        reason = (
            f"the receiver {name} uses a handler, but RECEIVER_HANDLER is not set, so your rows would not be written"
        )
        return BindingRefused(reason, SET_HANDLER_ADVICE)
    return None


async def identify_database(transaction: Transaction, scope: Mapping[str, str]) -> DatabaseIdentity:
    ((location, name),) = await transaction.fetch(_READ_PLACE)
    if not await state.is_readable(transaction):
        return DatabaseIdentity(location, name, has_state=False)
    database_id = await state.read(transaction, scope, state.DATABASE_ID)
    handler = await state.read(transaction, scope, HANDLER_NOTE) == "true"
    embedded = await state.read_embedded_queue(transaction) is not None
    noted_id, _, home = (await state.read(transaction, scope, _HOME_NOTE) or "").partition(":")
    is_noted = bool(home) and noted_id == database_id
    return DatabaseIdentity(location, name, database_id, handler, embedded=embedded, home=home if is_noted else None)


async def read_database_identity(lane: Lane | LanePool, settings: Settings) -> DatabaseIdentity:
    """Call `identify_database` in a transaction of its own. Raises NotCommitted."""
    return await lane.read(lambda tx: identify_database(tx, settings.scope), budget_s=state.CALL_TIMEOUT_S)


async def check_binding(client: OrbitClient, lane: Lane | LanePool, settings: ConsumeSettings) -> DatabaseIdentity:
    """Raise BindingRefused unless these settings may store the subscription's events. Changes nothing.

    Also raises OrbitError and NotCommitted.
    """
    subscription = await client.get_subscription(settings.subscription_id)
    database = await read_database_identity(lane, settings)
    _require_match(_binding_of(subscription), database, settings)
    if not settings.inbox_only:
        await _require_own_name(lane, settings)
        await _require_own_handler(client, lane, settings, subscription)
    return database


async def require_bound_database(
    client: OrbitClient, subscription_id: str, lane: Lane | LanePool, scope: Mapping[str, str]
) -> None:
    """Like `check_binding`, for a decision about results that stores none, and so needs no handler."""
    bound = _binding_of(await client.get_subscription(subscription_id))
    database = await lane.read(partial(identify_database, scope=scope), budget_s=state.CALL_TIMEOUT_S)
    if refused := find_mismatch(bound, database, name=scope["consumer_name"], handler=True):
        raise refused


async def bind(
    client: OrbitClient, lane: Lane, settings: ConsumeSettings, subscription: Subscription
) -> Binding | None:
    """Check as `check_binding` does, and bind the subscription if it is not bound yet.

    Return the binding that the database must match from now on. With only the two tables of `schema.sql`, this only
    compares the existing binding.
    """
    bound, database = _binding_of(subscription), await read_database_identity(lane, settings)
    _require_match(bound, database, settings)
    if settings.inbox_only:
        return bound
    await _require_own_name(lane, settings)
    await _require_own_handler(client, lane, settings, subscription)  # now, so that a refused name leaves no trace
    handler, database_id = settings.handler is not None, database.database_id
    await senders.Senders(client, lane, settings).register(partial(_commit_when_unlocked, lane))
    if database_id is None or database.home is None or handler != database.handler:
        # A database without an id that matches a binding is a restored early dump, so it gets its old id back.
        proposed = new_id() if bound is None else bound.database_id
        # Record a handler, but never its absence: an instance with a handler can be starting at the same moment, and
        # its record must stay. So False becomes None, which leaves the record alone. Only `rebind` removes it.
        database_id = await _store_identity(lane, settings, database, proposed, handler=handler or None)
    request = _bind_request(settings, database_id, database.location)
    try:
        # Also for an unchanged binding, because Orbit then adds the history of the receiver's closed subscriptions.
        after = await client.bind_subscription(settings.subscription_id, request)
    except HTTPError as error:
        if not error.temporary or request.binding() != bound:
            raise
        after = subscription  # `replay --missing` also works while Orbit's database only answers reads
    # Orbit answers with the binding that it now has, which is another receiver's if that was quicker.
    _require_match(_binding_of(after), database._replace(database_id=database_id), settings)
    await _store_names(lane, settings, after)
    await _note_period(lane, settings)
    return request.binding()


async def rebind(client: OrbitClient, lane: Lane, settings: ConsumeSettings, *, takes_outbox: bool) -> Binding:
    """Replace the subscription's binding with these settings, and return the new one."""
    database = await read_database_identity(lane, settings)
    await _require_own_name(lane, settings)
    database_id = await _store_identity(lane, settings, database, new_id(), handler=None)
    request = _bind_request(settings, database_id, database.location)
    after = await client.rebind_subscription(settings.subscription_id, request)
    # Only record whether there is a handler now that Orbit has not refused. Otherwise, a user whose credential may not
    # rebind could still make the database forget its handler.
    await _store_identity(lane, settings, database, database_id, handler=request.handler)
    outbox_senders, commit = senders.Senders(client, lane, settings), partial(_commit_when_unlocked, lane)
    if takes_outbox:
        await outbox_senders.take_over(commit)
    await outbox_senders.register(commit)
    await _store_names(lane, settings, after)
    await _note_period(lane, settings)
    return request.binding()


async def claim_handler(
    client: OrbitClient, lane: Lane, settings: ConsumeSettings, earlier_names: Sequence[str]
) -> None:
    """Record that this name has its handler. Of two names that do so at once, the second gets BindingRefused.

    Also raises OrbitError and DatabaseError.
    """
    renamed = await _read_renamed(lane, settings)

    async def work(transaction: Transaction) -> None:
        await same_handler.lock(transaction, settings)
        # Orbit is asked under the lock. So a name that is reopened meanwhile is either seen, or finds its note.
        claim = await same_handler.examine(transaction, client, settings, earlier_names=earlier_names, renamed=renamed)
        _require_no_rival(claim, settings)
        if not claim.is_recorded:
            await same_handler.record(transaction, settings, claim)

    await _commit_when_unlocked(lane, work)


async def _require_own_handler(
    client: OrbitClient, lane: Lane | LanePool, settings: ConsumeSettings, subscription: Subscription
) -> None:
    """Raise BindingRefused if `claim_handler` would. Changes nothing."""
    if settings.handler is None:
        return
    earlier_names = (await names.read_names(lane, settings.scope, subscription)).others
    renamed = await _read_renamed(lane, settings)
    examine = partial(
        same_handler.examine, client=client, settings=settings, earlier_names=earlier_names, renamed=renamed
    )
    _require_no_rival(await lane.read(examine, budget_s=state.CALL_TIMEOUT_S), settings)


def _require_no_rival(claim: same_handler.Claim, settings: ConsumeSettings) -> None:
    if claim.rivals and not settings.accepts_same_handler:
        raise BindingRefused(
            f"the receiver {claim.rivals[0]} has the same handler, queue and database as {settings.consumer_name}. Each"
            " name gets every result, so your rows would be written twice",
            _SAME_HANDLER_ADVICE,
        )


async def _read_renamed(lane: Lane | LanePool, settings: Settings) -> set[str]:
    recorded = await names.read_recorded_names(lane, settings.scope["queue_id"])
    return {name for receiver in recorded.values() for name in receiver.others}


async def _store_names(lane: Lane, settings: ConsumeSettings, subscription: Subscription) -> None:
    """Store the receiver's earlier names, and move their quarantined events to the current name.

    Instances that still run under an earlier name pause once it is stored.
    """
    queue_id = settings.scope["queue_id"]
    all_names = await names.read_names(lane, settings.scope, subscription)
    if all_names.earlier:
        recorded = await names.read_recorded_names(lane, queue_id)
        if all_names != recorded.get(settings.subscription_id):
            work = partial(
                names.record_names, queue_id=queue_id, subscription_id=settings.subscription_id, names=all_names
            )
            await _commit(lane, work)
    if all_names.others:
        await _commit(lane, partial(names.take_over_refused, queue_id=queue_id, names=all_names))


async def _note_period(lane: Lane, settings: ConsumeSettings) -> None:
    """Begin or end the time in which results are stored without a handler. Call this after `_store_identity`."""
    scope, has_handler = settings.scope, settings.handler is not None

    async def work(transaction: Transaction) -> None:
        # An instance with a handler can have started since the check. This one will then store nothing.
        if has_handler or await state.setdefault(transaction, scope, HANDLER_NOTE, "") != "true":
            await unhandled.note_binding(transaction, scope, has_handler=has_handler)

    is_noted = partial(unhandled.is_noted, scope=scope, has_handler=has_handler)
    if not await lane.read(is_noted, budget_s=state.CALL_TIMEOUT_S):
        await _commit_when_unlocked(lane, work)


async def _commit(lane: Lane, work: Callable[[Transaction], Awaitable[T]]) -> T:
    """Commit `work`, which must be idempotent, with a few retries."""
    return await retry_transient(
        lambda: lane.run(work, budget_s=state.CALL_TIMEOUT_S), tries=4, pause_s=0.1, idempotent=True
    )


async def _require_own_name(lane: Lane | LanePool, settings: ConsumeSettings) -> None:
    """Raise BindingRefused if this receiver's name is an earlier name of another receiver."""
    for subscription_id, other in (await names.read_recorded_names(lane, settings.scope["queue_id"])).items():
        if subscription_id != settings.subscription_id and settings.consumer_name in other.others:
            raise BindingRefused(
                f"{settings.consumer_name} is an earlier name of the receiver {other.current}, which would skip the"
                " results that are stored under it",
                "choose another RECEIVER_NAME",
            )


async def _store_identity(
    lane: Lane, settings: Settings, database: DatabaseIdentity, proposed_id: str, *, handler: bool | None
) -> str:
    """Return the database's id. It is `proposed_id` if the database has none, or only that of its original."""

    async def work(transaction: Transaction) -> str:
        stored = await state.setdefault(transaction, settings.scope, state.DATABASE_ID, proposed_id)
        if database.is_copy and stored == database.database_id:
            await state.write(transaction, settings.scope, state.DATABASE_ID, stored := proposed_id)
        await state.write(transaction, settings.scope, _HOME_NOTE, f"{stored}:{database.name}")
        if handler is not None:
            await state.write(transaction, settings.scope, HANDLER_NOTE, "true" if handler else "false")
        return stored

    return await _commit_when_unlocked(lane, work)


async def _commit_when_unlocked(lane: Lane, work: Callable[[Transaction], Awaitable[T]]) -> T:
    while True:
        try:
            return await _commit(lane, work)
        except NotCommitted as error:
            if error.errno != LOCK_WAIT_TIMEOUT:
                raise
            # Another session has locked the row. What is stored is only known when that session has ended.
            reason = "another start has not finished its COMMIT in receiver_state"
            _log.warning("database still unavailable", errno=error.errno, kind=str(error.kind), reason=reason)


def _require_match(bound: Binding | None, database: DatabaseIdentity, settings: ConsumeSettings) -> None:
    if database.embedded and not settings.embedded:
        raise BindingRefused(
            "the database has an embedded Orbit, but ORBIT_URL names another one, and two cannot share an outbox",
            "unset ORBIT_URL and its credentials; to leave the embedded one instead, run: receiver init --separate",
        )
    if refused := find_mismatch(bound, database, name=settings.consumer_name, handler=settings.handler is not None):
        raise refused


def _bind_request(settings: ConsumeSettings, database_id: str, location: str) -> BindSubscription:
    return BindSubscription(
        name=settings.consumer_name, database_id=database_id, location=location, handler=settings.handler is not None
    )


def _binding_of(subscription: Subscription) -> Binding | None:
    return None if subscription.binding is UNSET else subscription.binding
