"""Orbit's answers to the proofs that a consumer sends with `event.ack`, `event.release` and `event.renew`."""

from __future__ import annotations

from dataclasses import dataclass
from datetime import datetime
from enum import StrEnum
from functools import partial
from typing import Any, Final, Self

from orbit.protocol.errors import InvalidValue
from orbit.protocol.json.members import read_list, read_object, read_word
from orbit.protocol.json.values import format_time, parse_counter, parse_id, parse_time
from orbit.protocol.session.frame import parse_code

BATCH_MAX: Final = 64
"""The maximum number of proofs in a request, and of verdicts in its answer."""
SET_MAX: Final = 1_000


class Disposition(StrEnum):
    """The result for one proof."""

    ACKED = "ACKED"
    RELEASED = "RELEASED"
    RENEWED = "RENEWED"
    REFUSED = "REFUSED"


@dataclass(frozen=True, slots=True, kw_only=True)
class Verdict:
    """The answer to one proof, with `acked_at` for ACKED and `code` for REFUSED. The same proof gets the same answer.

    RENEWED has the new `lease_until`, and `server_time`, as a `Delivery` has them. `code` is an `ErrorCode`, or an
    unknown code from a newer server; compare it with `==`.
    """

    delivery_id: str
    epoch: int
    disposition: Disposition
    acked_at: datetime | None = None
    code: str | None = None
    lease_until: datetime | None = None
    server_time: datetime | None = None

    @classmethod
    def parse(cls, body: object, path: str = "body", *, lenient: bool = False) -> Self:
        """Read an untrusted body; raises InvalidValue."""
        names = frozenset({"delivery_id", "epoch", "disposition"})
        lease = frozenset({"lease_until", "server_time"})
        members = read_object(body, path, names, frozenset({"acked_at", "code"}) | lease, lenient=lenient)
        disposition = read_word(Disposition, members["disposition"], f"{path}.disposition")
        renewed = disposition is Disposition.RENEWED
        if renewed and not lease <= members.keys():
            raise InvalidValue(path, "must have lease_until and server_time with RENEWED")
        if (disposition is Disposition.REFUSED) != ("code" in members):
            raise InvalidValue(f"{path}.code", "must be present with REFUSED, and only then")
        if (disposition is Disposition.ACKED) != ("acked_at" in members):
            raise InvalidValue(f"{path}.acked_at", "must be present with ACKED, and only then")
        return cls(
            delivery_id=parse_id(members["delivery_id"], f"{path}.delivery_id"),
            epoch=parse_counter(members["epoch"], f"{path}.epoch"),
            disposition=disposition,
            acked_at=parse_time(members["acked_at"], f"{path}.acked_at") if "acked_at" in members else None,
            code=parse_code(members["code"], f"{path}.code") if "code" in members else None,
            lease_until=parse_time(members["lease_until"], f"{path}.lease_until") if renewed else None,
            server_time=parse_time(members["server_time"], f"{path}.server_time") if renewed else None,
        )

    def to_body(self) -> dict[str, Any]:
        """The body as it goes on the wire."""
        body: dict[str, Any] = {
            "delivery_id": self.delivery_id,
            "epoch": str(self.epoch),
            "disposition": str(self.disposition),
        }
        if self.acked_at is not None:
            body["acked_at"] = format_time(self.acked_at)
        if self.code is not None:
            body["code"] = str(self.code)
        if self.lease_until is not None and self.server_time is not None:
            body["lease_until"] = format_time(self.lease_until)
            body["server_time"] = format_time(self.server_time)
        return body


@dataclass(frozen=True, slots=True, kw_only=True)
class Verdicts:
    """One verdict for each proof in the request, in the same order."""

    verdicts: tuple[Verdict, ...]

    @classmethod
    def parse(cls, body: object, path: str = "body", *, lenient: bool = False) -> Self:
        """Read an untrusted body; raises InvalidValue."""
        members = read_object(body, path, frozenset({"verdicts"}), lenient=lenient)
        verdict = partial(Verdict.parse, lenient=lenient)
        return cls(verdicts=read_list(members["verdicts"], f"{path}.verdicts", verdict, most=BATCH_MAX))

    def to_body(self) -> dict[str, Any]:
        """The body as it goes on the wire."""
        return {"verdicts": [verdict.to_body() for verdict in self.verdicts]}


@dataclass(frozen=True, slots=True)
class Refusals:
    """The answer to the acknowledgement of sets. All other deliveries in it are ACKED."""

    refused: tuple[Verdict, ...] = ()

    @classmethod
    def parse(cls, body: object, path: str = "body", *, lenient: bool = False) -> Self:
        """Read an untrusted body; raises InvalidValue."""
        members = read_object(body, path, frozenset({"refused"}), lenient=lenient)
        verdict = partial(Verdict.parse, lenient=lenient)
        return cls(read_list(members["refused"], f"{path}.refused", verdict, most=SET_MAX, least=0))

    def to_body(self) -> dict[str, Any]:
        """The body as it goes on the wire."""
        return {"refused": [verdict.to_body() for verdict in self.refused]}
