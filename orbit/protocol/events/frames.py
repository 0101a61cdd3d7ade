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

`parse` reads an untrusted body and raises `InvalidValue` with the path of the wrong member. `to_body` returns the form
for the wire. Unknown members are refused unless `lenient` is true. The SDK sets it, because the server may be newer.
"""

from __future__ import annotations

from dataclasses import dataclass
from datetime import datetime
from typing import Any, Final, Self

from orbit.protocol.errors import InvalidValue
from orbit.protocol.events.delays import MEMBERS, Delay
from orbit.protocol.events.leases import Delivery as Delivery  # noqa: PLC0414 - exported
from orbit.protocol.events.leases import DeliverySet, SetAck
from orbit.protocol.events.leases import Proof as Proof  # noqa: PLC0414
from orbit.protocol.events.verdicts import BATCH_MAX, Disposition, Refusals, Verdicts
from orbit.protocol.json.members import read_flag, read_list, read_object
from orbit.protocol.json.strict import as_int
from orbit.protocol.json.values import COUNT_MAX, format_time, parse_counter, parse_id, parse_time
from orbit.protocol.session.vocabulary import Either, Pushed, Request, Vocabulary
from orbit.protocol.version import parse_version

SUBPROTOCOL: Final = "pulse.events.v1"
PATH: Final = "/v1/events"
CAPACITY_MAX: Final = 1_000
RENEWABLE_MAX_S: Final = 86_400


@dataclass(frozen=True, slots=True, kw_only=True)
class Held:
    """Identifies one lease of one delivery, without its secret."""

    delivery_id: str
    epoch: int

    @classmethod
    def parse(cls, body: object, path: str = "body", *, lenient: bool = False) -> Self:
        """Read an untrusted body; raises InvalidValue."""
        members = read_object(body, path, frozenset({"delivery_id", "epoch"}), lenient=lenient)
        return cls(
            delivery_id=parse_id(members["delivery_id"], f"{path}.delivery_id"),
            epoch=parse_counter(members["epoch"], f"{path}.epoch"),
        )

    def to_body(self) -> dict[str, Any]:
        """The body as it goes on the wire."""
        return {"delivery_id": self.delivery_id, "epoch": str(self.epoch)}


@dataclass(frozen=True, slots=True, kw_only=True)
class Hello:
    """The consumer and its subscription. `consumer_id` identifies a running consumer and stays the same on reconnect.

    `held` lists all leases that the consumer has and that have no verdict yet. Orbit takes back all other
    deliveries that it gave to this consumer. With None, it takes nothing back.
    """

    subscription_id: str
    consumer_id: str
    held: tuple[Held, ...] | None = None

    @classmethod
    def parse(cls, body: object, path: str = "body", *, lenient: bool = False) -> Self:
        """Read an untrusted body; raises InvalidValue."""
        required, optional = frozenset({"subscription_id", "consumer_id"}), frozenset({"held"})
        members = read_object(body, path, required, optional, lenient=lenient)
        held: tuple[Held, ...] | None = None
        if "held" in members:
            held = read_list(members["held"], f"{path}.held", Held.parse, most=CAPACITY_MAX, least=0)
        return cls(
            subscription_id=parse_id(members["subscription_id"], f"{path}.subscription_id"),
            consumer_id=parse_id(members["consumer_id"], f"{path}.consumer_id"),
            held=held,
        )

    def to_body(self) -> dict[str, Any]:
        """The body as it goes on the wire."""
        body: dict[str, Any] = {"subscription_id": self.subscription_id, "consumer_id": self.consumer_id}
        if self.held is not None:
            body["held"] = [held.to_body() for held in self.held]
        return body


@dataclass(frozen=True, slots=True, kw_only=True)
class Welcome:
    """The state of the session: the answer to the hello (without a confirmed capacity) and to every capacity.

    `version` is the node's release. `renewable_s` is the longest time for which one lease can last with all its
    renewals. `sets` says that the node knows sets, and `delays` that it knows releases with a delay.
    """

    subscription_id: str
    queue_id: str
    server_time: datetime
    sequence: int | None = None
    capacity: int = 0
    renewable_s: int | None = None
    sets: bool = False
    delays: bool = False
    version: str | None = None

    @classmethod
    def parse(cls, body: object, path: str = "body", *, lenient: bool = False) -> Self:
        """Read an untrusted body; raises InvalidValue."""
        required = frozenset({"subscription_id", "queue_id", "server_time", "capacity"})
        optional = frozenset({"sequence", "renewable_s", "sets", "delays", "version"})
        members = read_object(body, path, required, optional, lenient=lenient)
        renewable_s = None
        if "renewable_s" in members:
            renewable_s = as_int(members["renewable_s"], f"{path}.renewable_s", 1, RENEWABLE_MAX_S)
        sequence = members.get("sequence")
        return cls(
            subscription_id=parse_id(members["subscription_id"], f"{path}.subscription_id"),
            queue_id=parse_id(members["queue_id"], f"{path}.queue_id"),
            server_time=parse_time(members["server_time"], f"{path}.server_time"),
            sequence=parse_counter(sequence, f"{path}.sequence") if "sequence" in members else None,
            capacity=as_int(members["capacity"], f"{path}.capacity", 0, CAPACITY_MAX),
            renewable_s=renewable_s,
            sets=read_flag(members.get("sets", False), f"{path}.sets"),
            delays=read_flag(members.get("delays", False), f"{path}.delays"),
            version=parse_version(members["version"], f"{path}.version") if "version" in members else None,
        )

    def to_body(self) -> dict[str, Any]:
        """The body as it goes on the wire."""
        body: dict[str, Any] = {
            "subscription_id": self.subscription_id,
            "queue_id": self.queue_id,
            "server_time": format_time(self.server_time),
            "capacity": self.capacity,
        }
        if self.sequence is not None:
            body["sequence"] = str(self.sequence)
        if self.renewable_s is not None:
            body["renewable_s"] = self.renewable_s
        if self.sets:
            body["sets"] = True
        if self.delays:
            body["delays"] = True
        if self.version is not None:
            body["version"] = self.version
        return body


@dataclass(frozen=True, slots=True, kw_only=True)
class Capacity:
    """The maximum number of deliveries that the consumer holds in total. With zero, it gets no new ones.

    `sequence` starts at 1 on each connection and grows. The same sequence must always have the same capacity.
    With `set_bytes`, the consumer takes sets, and gets no more while it holds so many bytes of events.
    """

    sequence: int
    capacity: int
    set_bytes: int = 0

    @classmethod
    def parse(cls, body: object, path: str = "body", *, lenient: bool = False) -> Self:
        """Read an untrusted body; raises InvalidValue."""
        members = read_object(
            body, path, frozenset({"sequence", "capacity"}), frozenset({"set_bytes"}), lenient=lenient
        )
        return cls(
            sequence=parse_counter(members["sequence"], f"{path}.sequence"),
            capacity=as_int(members["capacity"], f"{path}.capacity", 0, CAPACITY_MAX),
            set_bytes=as_int(members.get("set_bytes", 0), f"{path}.set_bytes", 0, COUNT_MAX),
        )

    def to_body(self) -> dict[str, Any]:
        """The body as it goes on the wire."""
        body = {"sequence": str(self.sequence), "capacity": self.capacity}
        return body | {"set_bytes": self.set_bytes} if self.set_bytes else body


@dataclass(frozen=True, slots=True, kw_only=True)
class Ack:
    """The consumer has committed its work for these deliveries."""

    deliveries: tuple[Proof, ...]

    @classmethod
    def parse(cls, body: object, path: str = "body", *, lenient: bool = False) -> Self:
        """Read an untrusted body; raises InvalidValue."""
        members = read_object(body, path, frozenset({"deliveries"}), lenient=lenient)
        return cls(deliveries=read_list(members["deliveries"], f"{path}.deliveries", Proof.parse, most=BATCH_MAX))

    def to_body(self) -> dict[str, Any]:
        """The body as it goes on the wire."""
        return {"deliveries": [proof.to_body() for proof in self.deliveries]}


@dataclass(frozen=True, slots=True, kw_only=True)
class Released:
    """One delivery that is given back. With `started=False` it loses no attempt, with `started=True` it does.

    Without a `delay`, it comes again at once if it was not started, and otherwise when its lease ends.
    """

    proof: Proof
    started: bool
    delay: Delay | None = None

    @classmethod
    def parse(cls, body: object, path: str = "body", *, lenient: bool = False) -> Self:
        """Read an untrusted body; raises InvalidValue."""
        names = frozenset({"delivery_id", "epoch", "lease_secret", "started"})
        members = read_object(body, path, names, MEMBERS, lenient=lenient)
        return cls(
            proof=Proof.parse({name: members[name] for name in names if name != "started"}, path),
            started=read_flag(members["started"], f"{path}.started"),
            delay=Delay.of_members(members, path),
        )

    def to_body(self) -> dict[str, Any]:
        """The body as it goes on the wire."""
        return {**self.proof.to_body(), "started": self.started, **(self.delay.to_members() if self.delay else {})}


@dataclass(frozen=True, slots=True, kw_only=True)
class Release:
    """These deliveries will not be acknowledged with their current lease."""

    deliveries: tuple[Released, ...]

    @classmethod
    def parse(cls, body: object, path: str = "body", *, lenient: bool = False) -> Self:
        """Read an untrusted body; raises InvalidValue."""
        members = read_object(body, path, frozenset({"deliveries"}), lenient=lenient)
        return cls(deliveries=read_list(members["deliveries"], f"{path}.deliveries", Released.parse, most=BATCH_MAX))

    def to_body(self) -> dict[str, Any]:
        """The body as it goes on the wire."""
        return {"deliveries": [delivery.to_body() for delivery in self.deliveries]}


@dataclass(frozen=True, slots=True, kw_only=True)
class Renew:
    """The consumer still works on these deliveries, and needs their leases for longer."""

    deliveries: tuple[Proof, ...]

    @classmethod
    def parse(cls, body: object, path: str = "body", *, lenient: bool = False) -> Self:
        """Read an untrusted body; raises InvalidValue."""
        return cls(deliveries=Ack.parse(body, path, lenient=lenient).deliveries)

    def to_body(self) -> dict[str, Any]:
        """The body as it goes on the wire."""
        return {"deliveries": [proof.to_body() for proof in self.deliveries]}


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
