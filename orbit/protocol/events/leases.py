"""Leased deliveries and their proofs on the wire: each by itself, or as sets that share a secret.

`Delivery`, `DeliverySet` and `SetAck` are read and written by their own methods, because the wire groups their values
differently: it has a secret once for many deliveries, and keeps each event apart from its lease.
"""

from __future__ import annotations

from dataclasses import dataclass, field
from datetime import datetime
from typing import Annotated, Any, Final, Self

import msgspec

from orbit.protocol.errors import InvalidValue
from orbit.protocol.events.verdicts import SET_MAX
from orbit.protocol.json.members import read_flag, read_list, read_object
from orbit.protocol.json.strict import as_int
from orbit.protocol.json.values import COUNT_MAX, Secret, format_time, parse_counter, parse_id, parse_time
from orbit.protocol.session.body import COUNTER, ID, Body
from orbit.protocol.trace import MEMBERS, TraceContext

_SHARED: Final = frozenset({"lease_secret", "lease_until", "server_time"})
_OWN: Final = frozenset({"delivery_id", "epoch", "attempt", "attempt_budget"})
_OPTIONAL: Final = MEMBERS | {"given_back", "delayed"}


# There are several of these for each event, and a frozen dataclass takes four times as long to make.
@dataclass(slots=True, kw_only=True, unsafe_hash=True)
class Proof(Body):
    """Proves that the sender has a lease of a delivery. The secret does not appear in repr."""

    delivery_id: Annotated[str, ID]
    epoch: Annotated[int, COUNTER]
    lease_secret: Secret = field(repr=False)


@dataclass(slots=True, kw_only=True)
class Delivery(Body):
    """One leased delivery of one event.

    `event` is a JSON object that is not checked here, because an invalid event must only fail its own delivery, not the
    frame or the connection. `attempt` counts from 1. `lease_until` and `server_time` come from the database's clock, so
    only their difference may be used. `trace` is the trace context that came with the task. It is not a part of the
    event, so that the event's digest does not depend on it. `given_back` says that the previous lease was released
    unstarted and without a delay, and that the delivery has no cause. `delayed` says that it is a retry, which has
    waited for a delay, so that later deliveries may have overtaken it.
    """

    proof: Proof
    attempt: int
    attempt_budget: int
    lease_until: datetime
    server_time: datetime
    event: dict[str, Any] | msgspec.Raw = field(repr=False)
    trace: TraceContext | None = None
    given_back: bool = False
    delayed: bool = False

    @classmethod
    def parse(cls, body: object, path: str = "body", *, lenient: bool = False) -> Delivery:
        """Read an untrusted body; raises InvalidValue. The event must be an object, but is not checked further."""
        members = read_object(body, path, frozenset({"delivery", "event"}), lenient=lenient)
        where = f"{path}.delivery"
        head = read_object(members["delivery"], where, _SHARED | _OWN, _OPTIONAL, lenient=lenient)
        return _read_own(head, where, _read_shared(head, where), _read_event(members["event"], f"{path}.event"))

    def to_body(self) -> dict[str, Any]:
        """The body as it goes on the wire. If the event is a `msgspec.Raw`, its text is inserted unchanged."""
        return {"delivery": _own(self) | _shared(self), "event": self.event}


@dataclass(frozen=True, slots=True)
class DeliverySet(Body):
    """Deliveries that were leased together, with the same secret and times.

    The events have a list of their own. One level deeper, the deepest results would not be allowed in a frame.
    """

    deliveries: tuple[Delivery, ...]

    @classmethod
    def parse(cls, body: object, path: str = "body", *, lenient: bool = False) -> Self:
        """Read an untrusted body; raises InvalidValue."""
        members = read_object(body, path, _SHARED | {"deliveries", "events"}, lenient=lenient)
        shared = _read_shared(members, path)
        events = read_list(members["events"], f"{path}.events", _read_event, most=SET_MAX)
        rest = iter(events)

        def read(head: object, at: str) -> Delivery:
            return _read_own(read_object(head, at, _OWN, _OPTIONAL, lenient=lenient), at, shared, next(rest))

        return cls(read_list(members["deliveries"], f"{path}.deliveries", read, most=len(events), least=len(events)))

    def to_body(self) -> dict[str, Any]:
        """The body as it goes on the wire."""
        several = self.deliveries
        return _shared(several[0]) | {
            "deliveries": [*map(_own, several)],
            "events": [delivery.event for delivery in several],
        }


@dataclass(frozen=True, slots=True)
class SetAck(Body):
    """The consumer has committed its work for these deliveries, which may be parts of several sets."""

    deliveries: tuple[Proof, ...]

    @classmethod
    def parse(cls, body: object, path: str = "body", *, lenient: bool = False) -> Self:
        """Read an untrusted body; raises InvalidValue."""

        def proofs(value: object, at: str) -> tuple[Proof, ...]:
            members = read_object(value, at, frozenset({"lease_secret", "epoch", "delivery_ids"}), lenient=lenient)
            secret = Secret.parse(members["lease_secret"], f"{at}.lease_secret")
            epoch = parse_counter(members["epoch"], f"{at}.epoch")
            ids = read_list(members["delivery_ids"], f"{at}.delivery_ids", parse_id, most=SET_MAX)
            return tuple(Proof(delivery_id=delivery_id, epoch=epoch, lease_secret=secret) for delivery_id in ids)

        members = read_object(body, path, frozenset({"sets"}), lenient=lenient)
        sets = read_list(members["sets"], f"{path}.sets", proofs, most=SET_MAX)
        if sum(map(len, sets)) > SET_MAX:
            raise InvalidValue(f"{path}.sets", f"must have at most {SET_MAX} deliveries together")
        return cls(tuple(proof for proof_set in sets for proof in proof_set))

    def to_body(self) -> dict[str, Any]:
        """The body as it goes on the wire."""
        sets: dict[tuple[str, int], list[str]] = {}
        for proof in self.deliveries:
            sets.setdefault((proof.lease_secret.reveal(), proof.epoch), []).append(proof.delivery_id)
        return {"sets": [{"lease_secret": key[0], "epoch": str(key[1]), "delivery_ids": sets[key]} for key in sets]}


def _read_event(event: Any, path: str) -> Any:
    # In a received body, a Raw is a number. In a body to be sent, it is Orbit's stored text of the event.
    if isinstance(event, dict) or (isinstance(event, msgspec.Raw) and bytes(memoryview(event)[:1]) == b"{"):
        return event
    raise InvalidValue(path, "must be an object")


def _read_shared(members: dict[str, Any], path: str) -> tuple[Secret, datetime, datetime]:
    return (
        Secret.parse(members["lease_secret"], f"{path}.lease_secret"),
        parse_time(members["lease_until"], f"{path}.lease_until"),
        parse_time(members["server_time"], f"{path}.server_time"),
    )


def _read_own(head: dict[str, Any], path: str, shared: tuple[Secret, datetime, datetime], event: Any) -> Delivery:
    secret, lease_until, server_time = shared
    return Delivery(
        proof=Proof(
            delivery_id=parse_id(head["delivery_id"], f"{path}.delivery_id"),
            epoch=parse_counter(head["epoch"], f"{path}.epoch"),
            lease_secret=secret,
        ),
        attempt=as_int(head["attempt"], f"{path}.attempt", 1, COUNT_MAX),
        attempt_budget=as_int(head["attempt_budget"], f"{path}.attempt_budget", 1, COUNT_MAX),
        lease_until=lease_until,
        server_time=server_time,
        event=event,
        trace=TraceContext.of_members(head, path),
        given_back="given_back" in head and read_flag(head["given_back"], f"{path}.given_back"),
        delayed="delayed" in head and read_flag(head["delayed"], f"{path}.delayed"),
    )


def _shared(delivery: Delivery) -> dict[str, Any]:
    times = {"lease_until": format_time(delivery.lease_until), "server_time": format_time(delivery.server_time)}
    return {"lease_secret": delivery.proof.lease_secret.reveal(), **times}


def _own(delivery: Delivery) -> dict[str, Any]:
    head = {
        "delivery_id": delivery.proof.delivery_id,
        "epoch": str(delivery.proof.epoch),
        "attempt": delivery.attempt,
        "attempt_budget": delivery.attempt_budget,
    }
    if delivery.given_back:
        head["given_back"] = True
    if delivery.delayed:
        head["delayed"] = True
    return head if delivery.trace is None else head | delivery.trace.to_members()
