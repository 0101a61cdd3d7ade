"""Bodies of the subprotocol `pulse.events.v1`, with which a consumer receives and acknowledges deliveries.

| frame             | direction | body                                   | answered by                   |
| ----------------- | --------- | -------------------------------------- | ----------------------------- |
| consumer.hello    | client    | `Hello`                                | consumer.welcome: `Welcome`   |
| consumer.capacity | client    | `Capacity`                             | ack: `Welcome`                |
| event.deliver     | server    | `Delivery`: `delivery` and the `event` | nothing                       |
| event.ack         | client    | `Ack`: 1 to 64 proofs                  | ack: `Verdicts`, one for each |
| event.release     | client    | `Release`: 1 to 64 proofs, `started`   | ack: `Verdicts`, one for each |
| event.renew       | client    | `Renew`: 1 to 64 proofs                | ack: `Verdicts`, one for each |

After a capacity with `set_bytes`, `event.deliver` can have a `DeliverySet`. `Refusals` answer a `SetAck`.

`session.body` says how the fields of a body are read and written.
"""

from __future__ import annotations

from dataclasses import dataclass
from datetime import datetime
from typing import Annotated, Final

from orbit.protocol.errors import InvalidValue
from orbit.protocol.events.delays import MEMBERS, Delay
from orbit.protocol.events.leases import Delivery as Delivery  # noqa: PLC0414 - exported
from orbit.protocol.events.leases import DeliverySet, SetAck
from orbit.protocol.events.leases import Proof as Proof  # noqa: PLC0414
from orbit.protocol.events.verdicts import BATCH_MAX, Disposition, Refusals, Verdicts
from orbit.protocol.json.values import COUNT_MAX
from orbit.protocol.session.body import COUNTER, ID, INLINE, REQUIRED, Body, Items, Member, Members, integer
from orbit.protocol.session.vocabulary import Either, Pushed, Request, Vocabulary
from orbit.protocol.version import parse_version

SUBPROTOCOL: Final = "pulse.events.v1"
PATH: Final = "/v1/events"
CAPACITY_MAX: Final = 1_000
RENEWABLE_MAX_S: Final = 86_400


@dataclass(frozen=True, slots=True, kw_only=True)
class Held(Body):
    """Identifies one lease of one delivery, without its secret."""

    delivery_id: Annotated[str, ID]
    epoch: Annotated[int, COUNTER]


@dataclass(frozen=True, slots=True, kw_only=True)
class Hello(Body):
    """The consumer and its subscription. `consumer_id` identifies a running consumer and stays the same on reconnect.

    `held` lists all leases that the consumer has and that have no verdict yet. Orbit takes back all other
    deliveries that it gave to this consumer. With None, it takes nothing back.
    """

    subscription_id: Annotated[str, ID]
    consumer_id: Annotated[str, ID]
    held: Annotated[tuple[Held, ...] | None, Items(0, CAPACITY_MAX)] = None


@dataclass(frozen=True, slots=True, kw_only=True)
class Welcome(Body):
    """The state of the session: the answer to the hello (without a confirmed capacity) and to every capacity.

    `version` is the node's release. `renewable_s` is the longest time for which one lease can last with all its
    renewals. `sets` says that the node knows sets, and `delays` that it knows releases with a delay.
    """

    subscription_id: Annotated[str, ID]
    queue_id: Annotated[str, ID]
    server_time: datetime
    sequence: Annotated[int | None, COUNTER] = None
    capacity: Annotated[int, integer(0, CAPACITY_MAX), REQUIRED] = 0
    renewable_s: Annotated[int | None, integer(1, RENEWABLE_MAX_S)] = None
    sets: bool = False
    delays: bool = False
    version: Annotated[str | None, Member(parse_version)] = None


@dataclass(frozen=True, slots=True, kw_only=True)
class Capacity(Body):
    """The maximum number of deliveries that the consumer holds in total. With zero, it gets no new ones.

    `sequence` starts at 1 on each connection and grows. The same sequence must always have the same capacity.
    With `set_bytes`, the consumer takes sets, and gets no more while it holds so many bytes of events.
    With `in_order`, it gets the deliveries in their order, and none while one is leased to another connection.
    """

    sequence: Annotated[int, COUNTER]
    capacity: Annotated[int, integer(0, CAPACITY_MAX)]
    set_bytes: Annotated[int, integer(0, COUNT_MAX)] = 0
    in_order: bool = False


@dataclass(frozen=True, slots=True, kw_only=True)
class Ack(Body):
    """The consumer has committed its work for these deliveries."""

    deliveries: Annotated[tuple[Proof, ...], Items(1, BATCH_MAX)]


@dataclass(frozen=True, slots=True, kw_only=True)
class Released(Body):
    """One delivery that is given back. With `started=False` it loses no attempt, with `started=True` it does.

    Without a `delay`, it comes again at once if it was not started, and otherwise when its lease ends.
    """

    proof: Annotated[Proof, INLINE]
    started: bool
    delay: Annotated[Delay | None, Members(Delay.of_members, Delay.to_members, MEMBERS)] = None


@dataclass(frozen=True, slots=True, kw_only=True)
class Release(Body):
    """These deliveries will not be acknowledged with their current lease."""

    deliveries: Annotated[tuple[Released, ...], Items(1, BATCH_MAX)]


@dataclass(frozen=True, slots=True, kw_only=True)
class Renew(Body):
    """The consumer still works on these deliveries, and needs their leases for longer."""

    deliveries: Annotated[tuple[Proof, ...], Items(1, BATCH_MAX)]


def _check_welcome(hello: Hello, welcome: Welcome) -> None:
    if welcome.subscription_id != hello.subscription_id:
        raise InvalidValue("body.subscription_id", "must be the same as in the hello")
    if welcome.sequence is not None or welcome.capacity != 0:
        raise InvalidValue("body.capacity", "must be 0 before the first capacity")


def _check_capacity(capacity: Capacity, welcome: Welcome) -> None:
    if (welcome.sequence, welcome.capacity) != (capacity.sequence, capacity.capacity):
        raise InvalidValue("body.capacity", "must be the same as in the request, and so must sequence")


def _check_verdicts(proofs: tuple[Proof, ...], verdicts: Verdicts, granted: Disposition) -> None:
    asked = [(proof.delivery_id, proof.epoch) for proof in proofs]
    if [(verdict.delivery_id, verdict.epoch) for verdict in verdicts.verdicts] != asked:
        raise InvalidValue("body.verdicts", "must have one verdict for each proof, in the same order")
    if any(verdict.disposition not in (granted, Disposition.REFUSED) for verdict in verdicts.verdicts):
        raise InvalidValue("body.verdicts", "has a disposition that does not belong to the request")


def _check_ack(ack: Ack | SetAck, answer: Verdicts | Refusals) -> None:
    if isinstance(ack, SetAck) != isinstance(answer, Refusals):
        raise InvalidValue("body.refused", "must be present if the request has sets, and only then")
    if isinstance(answer, Verdicts):
        _check_verdicts(ack.deliveries, answer, Disposition.ACKED)
    elif answer.refused:
        asked = {(proof.delivery_id, proof.epoch, Disposition.REFUSED) for proof in ack.deliveries}
        if not asked.issuperset(
            (verdict.delivery_id, verdict.epoch, verdict.disposition) for verdict in answer.refused
        ):
            raise InvalidValue("body.refused", "must only have refusals of deliveries in the request")


def _check_release(release: Release, verdicts: Verdicts) -> None:
    _check_verdicts(tuple(released.proof for released in release.deliveries), verdicts, Disposition.RELEASED)


def _check_renew(renew: Renew, verdicts: Verdicts) -> None:
    _check_verdicts(renew.deliveries, verdicts, Disposition.RENEWED)


VOCABULARY: Final = Vocabulary(
    subprotocol=SUBPROTOCOL,
    path=PATH,
    hello="consumer.hello",
    welcome="consumer.welcome",
    greeting=Request(Hello, Welcome, _check_welcome),
    capacity="consumer.capacity",
    requests={
        "consumer.capacity": Request(Capacity, Welcome, _check_capacity),
        "event.ack": Request(Either("sets", SetAck, Ack), Either("refused", Refusals, Verdicts), _check_ack),
        "event.release": Request(Release, Verdicts, _check_release),
        "event.renew": Request(Renew, Verdicts, _check_renew),
    },
    pushes={"event.deliver": Pushed(Either("events", DeliverySet, Delivery))},
)
"""The definition of the subprotocol, for `ClientSession` and `ServerSession`."""


def heartbeat_of(usual_s: float, *, in_order: bool) -> float:
    """Return how often a consumer must send something.

    While one that asks for the order has a lease, all others wait. So it must count as silent long before its leases
    end, or it would get the same deliveries again although it is frozen.
    """
    return usual_s / 5 if in_order else usual_s
