"""Both sides of a `pulse.events.v1` conversation in one process, and example bodies."""

from __future__ import annotations

import json
from datetime import UTC, datetime, timedelta
from typing import Any

import msgspec

from orbit.protocol.events import frames as event_frames
from orbit.protocol.events.verdicts import Disposition, Verdict, Verdicts
from orbit.protocol.json.values import Secret
from orbit.protocol.limits import Limits
from orbit.protocol.session.body import Body
from orbit.protocol.session.machine import ClientSession, Hello, Reply, Requested, ServerSession, Welcomed

NOW = datetime(2026, 11, 30, 8, 0, 0, 250_000, tzinfo=UTC)
SUBSCRIPTION = "5" * 32
QUEUE = "a" * 32
CONSUMER = "c" * 32
SESSION = "e" * 32
SECRET = "AAECAwQFBgcICQoLDA0ODxAREhMUFRYXGBkaGxwdHh8"
EVENT = msgspec.Raw(b'{"any":"object","n":1.10}')


def ident(number: int) -> str:
    """The identifier that ends in `number`."""
    return f"{number:032x}"


def hello() -> event_frames.Hello:
    return event_frames.Hello(subscription_id=SUBSCRIPTION, consumer_id=CONSUMER)


def welcome(sequence: int | None = None, capacity: int = 0) -> event_frames.Welcome:
    return event_frames.Welcome(
        subscription_id=SUBSCRIPTION, queue_id=QUEUE, server_time=NOW, sequence=sequence, capacity=capacity
    )


def capacity(sequence: int, room: int = 20) -> event_frames.Capacity:
    return event_frames.Capacity(sequence=sequence, capacity=room)


def proof(number: int = 1, epoch: int = 1) -> event_frames.Proof:
    return event_frames.Proof(delivery_id=ident(number), epoch=epoch, lease_secret=Secret(SECRET))


def delivery(number: int = 1, event: Any = EVENT) -> event_frames.Delivery:
    return event_frames.Delivery(
        proof=proof(number),
        attempt=1,
        attempt_budget=10,
        lease_until=NOW + timedelta(seconds=30),
        server_time=NOW,
        event=event,
    )


def ack(*numbers: int) -> event_frames.Ack:
    return event_frames.Ack(deliveries=tuple(proof(number) for number in numbers))


def release(*numbers: int, started: bool = False) -> event_frames.Release:
    return event_frames.Release(
        deliveries=tuple(event_frames.Released(proof=proof(number), started=started) for number in numbers)
    )


def acked(*numbers: int) -> Verdicts:
    return Verdicts(
        verdicts=tuple(
            Verdict(delivery_id=ident(number), epoch=1, disposition=Disposition.ACKED, acked_at=NOW)
            for number in numbers
        )
    )


def released(*numbers: int) -> Verdicts:
    return Verdicts(
        verdicts=tuple(
            Verdict(delivery_id=ident(number), epoch=1, disposition=Disposition.RELEASED) for number in numbers
        )
    )


def answer_to(request: Requested) -> Body:
    """The reply of a server that accepts everything."""
    if isinstance(request.body, event_frames.Capacity):
        return welcome(request.body.sequence, request.body.capacity)
    if isinstance(request.body, event_frames.Ack):
        return acked(*(int(one.delivery_id, 16) for one in request.body.deliveries))
    if isinstance(request.body, event_frames.Renew):
        verdicts = (
            Verdict(
                delivery_id=one.delivery_id,
                epoch=one.epoch,
                disposition=Disposition.RENEWED,
                lease_until=NOW,
                server_time=NOW,
            )
            for one in request.body.deliveries
        )
        return Verdicts(verdicts=tuple(verdicts))
    assert isinstance(request.body, event_frames.Release)
    return released(*(int(one.proof.delivery_id, 16) for one in request.body.deliveries))


class Pair:
    """A client session and a server session, in the phase in which a test starts."""

    def __init__(self, limits: Limits | None = None) -> None:
        self.client = ClientSession(event_frames.VOCABULARY, limits)
        self.server = ServerSession(event_frames.VOCABULARY, limits)

    def greeted(self) -> Pair:
        """Exchange hello and welcome."""
        greeting = self.server.receive(self.client.hello(hello(), ident(0xA0)))
        assert isinstance(greeting, Hello)
        answer = self.client.receive(self.server.welcome(SESSION, greeting.message_id, welcome()))
        assert answer == Welcomed(welcome())
        return self

    def opened(self) -> Pair:
        """Exchange hello, welcome and the first capacity."""
        self.greeted()
        request = self.server.receive(self.client.request("consumer.capacity", capacity(1), ident(0xA1)))
        assert isinstance(request, Requested)
        answer = self.client.receive(self.server.reply(request.message_id, answer_to(request)))
        assert answer == Reply(ident(0xA1), "consumer.capacity", welcome(1, 20))
        return self


def changed(data: bytes, **members: Any) -> bytes:
    """The frame with changed members; a member is removed if its value is `...`. Only for frames without inserted
    texts."""
    frame = json.loads(data)
    frame.update(members)
    return json.dumps({name: value for name, value in frame.items() if value is not ...}).encode()
