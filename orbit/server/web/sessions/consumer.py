"""The service for a connection of `pulse.events.v1`: one consumer of one subscription.

The capacity is the maximum number of deliveries that the consumer holds. A delivery is outstanding if it was sent on
this connection, was neither acknowledged nor released, and its lease has not expired. The consumer can get as many
deliveries as its capacity minus the outstanding ones. Deliveries from earlier connections are not counted here; the
consumer announces a smaller capacity for them.

If a consumer has sent nothing for `HEARTBEATS_MISSED` heartbeats, it gets no deliveries until it sends something,
because the connection may be dead, and each delivery would lose an attempt.

A consumer that asks for its deliveries in order only gets them by claims, because a delivery that is leased as it is
created could overtake one that another transaction is creating. While it holds deliveries, other such consumers stand
by, so it must also find the events that arise on their nodes.

All times are measured on the lease clock. So a node whose machine was suspended does not give deliveries to consumers
that were silent meanwhile.

When the connection ends, its deliveries stay leased until their leases end. If the consumer reconnects earlier, it
lists the deliveries that it has. The others never arrived, and are available again at once. The node also releases
those that it has leased for the connection and not sent.
"""

from __future__ import annotations

import asyncio
from contextlib import suppress
from dataclasses import dataclass, replace
from datetime import datetime, timedelta
from functools import partial
from typing import TYPE_CHECKING, Final, cast

from msgspec import Raw

from orbit.mysql.errors import DatabaseError, log_fields
from orbit.protocol.errors import ErrorCode, InvalidValue
from orbit.protocol.events.frames import Ack, Capacity, Release, Renew, Welcome, heartbeat_of
from orbit.protocol.events.leases import DeliverySet, SetAck
from orbit.protocol.events.verdicts import Disposition, Refusals, Verdicts
from orbit.protocol.version import VERSION
from orbit.runtime.lease_clock import now
from orbit.runtime.load import AdaptiveDelay
from orbit.runtime.logs import get_logger
from orbit.server.decide.claim import retry_room
from orbit.server.handoff import Waiter
from orbit.server.services.events import deliveries
from orbit.server.services.events.deliveries import SentDelivery
from orbit.server.services.events.subscriptions import CLOSED
from orbit.server.wake import Watch, consumer_key, free_slot_key, subscription_key, window_key
from orbit.server.web.sessions.paced import NOTICED_S
from orbit.server.web.sessions.service import SessionOver, turn
from orbit.server.web.sessions.spliced import check_spliced

if TYPE_CHECKING:
    from collections.abc import Collection, Hashable, Sequence

    from orbit.protocol.events.frames import Delivery, Hello, Proof
    from orbit.protocol.json.values import Secret
    from orbit.protocol.session.machine import Requested
    from orbit.server.platform import Platform
    from orbit.server.services.caller import Caller
    from orbit.server.web.sessions.service import Push, Reply

DELIVER: Final = "event.deliver"
HEARTBEATS_MISSED: Final = 2
GATHER_S: Final = 0.05
"""How long a consumer that has work, and got as many deliveries as it could, waits for more free places at most."""
UNDER_LOAD_S: Final = 0.25
"""How long new deliveries wait for others at most, while all workers are busy."""
ACTIVE_REST_S: Final = 0.25
"""How often a consumer that holds deliveries in order looks for those that other nodes have created."""

_log = get_logger(__name__)


@dataclass(frozen=True, slots=True)
class _Opened:
    """The data of a session after its hello. `at` is a time of the lease clock."""

    subscription_id: str
    consumer_id: str
    queue_id: str
    server_time: datetime
    at: float


class Consumer:
    """One connection's consumer: a `Service` of the socket loop."""

    def __init__(self, platform: Platform, caller: Caller) -> None:
        self._platform = platform
        self._caller = caller
        self._capacity = 0
        self._set_bytes = 0
        self._in_order = False
        self._is_standing_by = False
        self._set_size = platform.limits.delivery_batch
        """Not many more than have fitted into the last frame, because a claim measures all that it asks for."""
        self._heard_at = now()
        # The outstanding deliveries by id and epoch, in the order in which their leases end.
        self._outstanding: dict[tuple[str, int], SentDelivery] = {}
        self._unsent: dict[str, Proof] = {}
        """What may be leased to the consumer by the last transaction and was not sent, by the ids of the deliveries."""
        # This lock is held while a capacity is confirmed, and while deliveries are claimed and pushed. So after the
        # confirmation of a capacity, the consumer never gets more than that, and nothing that was claimed before it.
        self._pushing = asyncio.Lock()
        self._watches: tuple[Watch, ...] = ()
        self._replaced = Watch()
        """Notified when the consumer has lost this connection, and has another one."""
        self._free_slot = Watch()
        self._load_delay = AdaptiveDelay(UNDER_LOAD_S)
        # What the last claim has left: whether there are probably more deliveries, and free places in the window.
        self._more = False
        self._window_left = 0
        self._opened: _Opened | None = None

    async def greet(self, hello: Hello) -> Welcome:
        """Check that the caller may consume the subscription, and that it is not closed. Raises ApiError."""
        found = await deliveries.open_subscription(self._platform, self._caller, hello.subscription_id)
        if hello.held is not None:
            self._platform.wake.notify(consumer_key(hello.subscription_id, hello.consumer_id))
            back = await deliveries.take_back(self._platform, hello.subscription_id, hello.consumer_id, hello.held)
            if back:
                _log.info("deliveries had not arrived", consumer_id=hello.consumer_id, count=back)
        self._opened = _Opened(hello.subscription_id, hello.consumer_id, found.queue_id, found.now, now())
        self._waiter: Waiter[tuple[str, str], Delivery] = Waiter(
            (hello.subscription_id, hello.consumer_id),
            self._may_get_one,
            lambda delivery: self._give_back([delivery.proof]),
        )
        _log.info("consumer greeted", subscription_id=hello.subscription_id, consumer_id=hello.consumer_id)
        return self._welcome()

    def line(self, _: Requested) -> Hashable:
        """All requests are in one line, because acknowledgements and releases already contain many deliveries."""
        return ""

    async def serve(self, request: Requested, reply: Reply, begin_by: float) -> None:
        """Carry out a capacity, an acknowledgement, a release or a renewal. Safe to cancel."""
        self._heard_at = now()
        self._replaced.arm()
        match request.body:
            case Capacity() as capacity:
                async with turn(self._pushing, begin_by):
                    # From now on, no transaction leases more deliveries than this. One may just have done so.
                    self._capacity = min(self._capacity, capacity.capacity)
                    await self._waiter.passed_on.wait()
                    await reply(self._welcome(capacity.sequence, capacity.capacity))
                    self._capacity, self._set_bytes = capacity.capacity, capacity.set_bytes
                    self._in_order = capacity.in_order
                self._look()
            case SetAck() as sets:
                answer = await deliveries.acknowledge_sets(
                    self._platform, self._subscription_id, sets, self._outstanding
                )
                await self._settled(sets.deliveries, answer, reply)
            case Ack() as ack:
                verdicts = await deliveries.acknowledge(self._platform, self._subscription_id, ack)
                await self._settled(ack.deliveries, verdicts, reply)
            case Release() as release:
                verdicts = await deliveries.release(self._platform, self._subscription_id, release)
                await self._settled([released.proof for released in release.deliveries], verdicts, reply)
            case Renew() as renewal:
                verdicts = await deliveries.renew(self._platform, self._subscription_id, renewal)
                self._renewed(verdicts)
                await reply(verdicts)
            case _:
                raise TypeError("the vocabulary has a request that is not implemented")

    async def push_all(self, push: Push) -> None:
        """Claim and push deliveries while the consumer has capacity, until cancelled. Raises SessionOver."""
        try:
            await self._push_until_cancelled(push)
        finally:
            self._release_unsent()

    async def _push_until_cancelled(self, push: Push) -> None:
        subscription, window = subscription_key(self._subscription_id), window_key(self._subscription_id)
        replaced = consumer_key(self._subscription_id, self._greeted.consumer_id)
        with (
            self._platform.wake.watch(subscription) as news,
            self._platform.wake.watch(subscription, window) as news_or_places,
            self._platform.wake.watch(replaced) as self._replaced,
            self._platform.wake.watch(free_slot_key(self._greeted.queue_id)) as self._free_slot,
        ):
            self._watches = (news, news_or_places)
            while True:
                await self._gather(news_or_places)
                for watch in self._watches:
                    watch.arm()
                if not await self._round(push):
                    # Free places only matter if deliveries are waiting for them. The node's poller notifies both
                    # watches if there are pending deliveries.
                    if self._more:
                        await news_or_places.wait(self._platform.limits.node_rest_s)
                    else:
                        await self._rest(push, news)

    async def _rest(self, push: Push, news: Watch) -> None:
        """Wait for news. Until then, a transaction that creates an event can lease its delivery to this consumer."""
        is_active = self._in_order and self._outstanding
        until = now() + (ACTIVE_REST_S if is_active else self._platform.limits.node_rest_s)
        while True:
            await self._wait_under_load()
            with self._platform.handoff.join(self._waiter, {self._greeted.queue_id}):
                if not await self._waiter.wait(news, until - now(), partial(self._hand_over, push)):
                    return

    async def _wait_under_load(self) -> None:
        """While all workers are busy, let results gather. A set is also stored and acknowledged together.

        A free slot ends the wait, because the next task may depend on one of these results.
        """
        busy = self._platform.handoff.workers_busy(self._greeted.queue_id)
        self._load_delay.note(now(), loaded=busy and not self._free_slot.notified)
        self._free_slot.arm()
        if self._load_delay.wait_s:
            await self._free_slot.wait(self._load_delay.wait_s)

    def _may_get_one(self) -> bool:
        return not self._in_order and self._credit() > 0 and not self._silent()

    async def _hand_over(self, push: Push, delivery: Delivery, confirmed: bool) -> None:
        """Push a delivery that was leased as it was created."""
        self._lease([delivery])
        try:
            leased = [delivery] if confirmed else await deliveries.confirmed(self._platform, [delivery])
        except DatabaseError as error:
            _log.warning("lease unconfirmed", **log_fields(error))
            self._release_unsent()
            return
        self._window_left -= len(leased)
        await self._send(leased, [None] * len(leased), push)

    async def _gather(self, watch: Watch) -> None:
        """If there is a backlog, let a busy consumer finish half of its deliveries before it gets more.

        Otherwise, each acknowledgement of a few deliveries would cause a claim of a few deliveries, and so on. This
        waits at most `GATHER_S`.
        """
        until = now() + GATHER_S
        while self._more and self._outstanding and self._few_places():
            watch.arm()
            if not await watch.wait(until - now()):
                return

    def _few_places(self) -> bool:
        """Whether less than half of a full claim is possible now."""
        most = min(self._capacity, self._set_size, self._window_left + len(self._outstanding))
        return 2 * min(self._credit(), self._window_left) < most

    async def _round(self, push: Push) -> bool:
        """Claim and push once. Return whether there may be more deliveries now."""
        async with self._pushing:
            credit = min(self._credit(), self._set_size)
            self._more = True  # unless the claim shows that there are none
            if credit < 1 or self._silent() or self._platform.draining.is_set():
                return False
            room = retry_room(self._capacity, self._set_bytes, [given.size for given in self._outstanding.values()])
            follows = {given.proof.lease_secret for given in self._outstanding.values()} if self._in_order else None
            try:
                if follows is not None and await self._must_stand_by(follows):
                    return False
                claimed = await deliveries.claim(
                    self._platform,
                    self._subscription_id,
                    self._greeted.consumer_id,
                    credit,
                    self._lease,
                    retry_room=room,
                    follows=follows,
                )
            except DatabaseError as error:
                _log.warning("claim failed", **log_fields(error))
                self._release_unsent()  # an unconfirmed COMMIT may have leased them
                return False
            if claimed.closed:
                raise SessionOver(ErrorCode.STATE_CONFLICT, CLOSED)
            self._more, self._window_left = claimed.more, claimed.window_left
            self._is_standing_by = claimed.is_leased_elsewhere
            wanted = 2 * (len(claimed.deliveries) if claimed.full else self._set_size)
            self._set_size = min(wanted, self._platform.limits.delivery_batch)
            await self._send(claimed.deliveries, claimed.numbers, push)
            return claimed.full or len(claimed.deliveries) == credit

    async def _must_stand_by(self, follows: Collection[Secret]) -> bool:
        """After a claim that got nothing, only read, so that the active consumer's claims need not wait for locks."""
        if not self._is_standing_by:
            return False
        return await deliveries.is_leased_elsewhere(self._platform, self._subscription_id, follows)

    async def _send(self, leased: Sequence[Delivery], numbers: Sequence[int | None], push: Push) -> None:
        """Push the deliveries in one frame, or singly if the consumer knows no sets, or a stored text is damaged."""
        limits, leased_at = self._platform.limits, now()
        ends = leased_at + limits.delivery_lease_s  # counted from after the claim, so slightly too late
        for delivery, number in zip(leased, numbers, strict=True):
            self._outstanding[delivery.proof.delivery_id, delivery.proof.epoch] = SentDelivery(
                number, delivery.proof, ends, len(delivery.event)
            )
        texts = cast("list[Raw]", [delivery.event for delivery in leased])
        if self._set_bytes and len(leased) > 1 and all(bytes(text)[:1] == b"{" for text in texts):
            with suppress(InvalidValue):
                for text in texts:
                    await check_spliced(text, "body.events.event", limits)
                self._unsent = {}  # they may arrive even if `push` fails
                await push(DELIVER, DeliverySet(tuple(leased)))
                return
        for delivery in leased:
            # If the consumer reads slowly, the last ones wait here.
            await self._deliver(_aged(delivery, now() - leased_at), push)

    def _lease(self, leased: Sequence[Delivery]) -> None:
        """Note what a transaction leases to the consumer."""
        self._unsent = {delivery.proof.delivery_id: delivery.proof for delivery in leased}

    def _release_unsent(self) -> None:
        """Have the node release what was not sent. Nobody would get it before its lease ends."""
        if self._unsent:
            self._give_back(list(self._unsent.values()))
        self._unsent = {}

    def _give_back(self, proofs: Sequence[Proof]) -> None:
        self._platform.handoff.give_back(
            partial(deliveries.release_unsent, self._platform, self._subscription_id, proofs)
        )

    async def _deliver(self, delivery: Delivery, push: Push) -> None:
        try:
            assert isinstance(delivery.event, Raw), "a claim returns the stored text"
            await check_spliced(delivery.event, "body.event", self._platform.limits)
            self._unsent.pop(delivery.proof.delivery_id, None)  # it may arrive even if `push` fails
            await push(DELIVER, delivery)
        except InvalidValue as error:
            # The event does not fit into a frame. The delivery uses up its attempts and becomes EXPIRED, so that people
            # can see it. Other deliveries go on.
            self._unsent.pop(delivery.proof.delivery_id, None)
            _log.error("delivery cannot be sent", delivery_id=delivery.proof.delivery_id, reason=str(error))

    async def _settled(self, proofs: Sequence[Proof], answer: Verdicts | Refusals, reply: Reply) -> None:
        """Free the places of the deliveries, and reply. With a wrong secret, the place stays occupied."""
        for proof in proofs:
            given = self._outstanding.get(key := (proof.delivery_id, proof.epoch))
            if given is not None and given.proof == proof:
                del self._outstanding[key]
                # If the delivery keeps its place in the window, the next claim corrects this number.
                self._window_left += 1
        await reply(answer)
        # A consumer on another node may have left a new delivery to this one, and does not learn that it is free now.
        if self._more or (self._in_order and not self._outstanding):
            self._look()

    def _renewed(self, verdicts: Verdicts) -> None:
        """Keep the places of renewed deliveries for longer. Move them to the end, since they now expire last."""
        ends = now() + self._platform.limits.delivery_lease_s
        for verdict in verdicts.verdicts:
            given = self._outstanding.pop((verdict.delivery_id, verdict.epoch), None)
            if given is not None:
                renewed = verdict.disposition is Disposition.RENEWED
                self._outstanding[verdict.delivery_id, verdict.epoch] = given._replace(ends=ends) if renewed else given

    def _credit(self) -> int:
        while self._outstanding and self._outstanding[key := next(iter(self._outstanding))].ends <= now():
            del self._outstanding[key]
        if 0 < self._set_bytes <= sum(given.size for given in self._outstanding.values()):
            return 0
        return self._capacity - len(self._outstanding)

    def _silent(self) -> bool:
        """Whether the connection is probably dead. Each message shows that it is not."""
        beat_s = heartbeat_of(self._platform.limits.heartbeat_s, in_order=self._in_order)
        return self._replaced.notified or now() - self._heard_at > HEARTBEATS_MISSED * beat_s

    def _look(self) -> None:
        for watch in self._watches:
            watch.notify()

    @property
    def _subscription_id(self) -> str:
        return self._greeted.subscription_id

    @property
    def _greeted(self) -> _Opened:
        assert self._opened is not None, "the socket loop greets first"
        return self._opened

    def _welcome(self, sequence: int | None = None, capacity: int = 0) -> Welcome:
        opened = self._greeted
        # Calculate the database's time from the hello and the local clock, so that a heartbeat needs no query.
        server_time = opened.server_time + timedelta(seconds=now() - opened.at)
        return Welcome(
            subscription_id=opened.subscription_id,
            queue_id=opened.queue_id,
            server_time=server_time,
            sequence=sequence,
            capacity=capacity,
            renewable_s=self._platform.limits.delivery_renewable_s,
            sets=True,
            delays=True,
            version=VERSION,
        )


def _aged(delivery: Delivery, waited_s: float) -> Delivery:
    """Return the delivery as it is after this time.

    The consumer measures the rest of the lease from the moment when the message arrives.
    """
    if waited_s < NOTICED_S:
        return delivery
    return replace(delivery, server_time=min(delivery.server_time + timedelta(seconds=waited_s), delivery.lease_until))
