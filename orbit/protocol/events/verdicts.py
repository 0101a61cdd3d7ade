"""Orbit's answers to the proofs that a consumer sends with `event.ack`, `event.release` and `event.renew`."""

from __future__ import annotations

from dataclasses import dataclass
from datetime import datetime
from enum import StrEnum
from typing import Annotated, Any, Final

from orbit.protocol.errors import InvalidValue
from orbit.protocol.json.values import format_time, parse_time
from orbit.protocol.session.body import CODE, COUNTER, ID, REQUIRED, Body, Items, Members

BATCH_MAX: Final = 64
"""The maximum number of proofs in a request, and of verdicts in its answer."""
SET_MAX: Final = 1_000


class Disposition(StrEnum):
    """The result for one proof."""

    ACKED = "ACKED"
    RELEASED = "RELEASED"
    RENEWED = "RENEWED"
    REFUSED = "REFUSED"


def _time_if_renewed(name: str) -> Members:
    """A time that RENEWED must have. With another disposition it is ignored, whatever its value."""

    def read(members: dict[str, Any], path: str) -> datetime | None:
        renewed = members["disposition"] == Disposition.RENEWED
        return parse_time(members.get(name), f"{path}.{name}") if renewed else None

    return Members(read, lambda moment: {name: format_time(moment)}, frozenset({name}))


@dataclass(frozen=True, slots=True, kw_only=True)
class Verdict(Body):
    """The answer to one proof, with `acked_at` for ACKED and `code` for REFUSED. The same proof gets the same answer.

    RENEWED has the new `lease_until`, and `server_time`, as a `Delivery` has them. `code` is an `ErrorCode`, or an
    unknown code from a newer server; compare it with `==`.
    """

    delivery_id: Annotated[str, ID]
    epoch: Annotated[int, COUNTER]
    disposition: Disposition
    acked_at: datetime | None = None
    code: Annotated[str | None, CODE] = None
    lease_until: Annotated[datetime | None, _time_if_renewed("lease_until")] = None
    server_time: Annotated[datetime | None, _time_if_renewed("server_time")] = None

    def _check(self, path: str) -> None:
        if (self.disposition is Disposition.REFUSED) != (self.code is not None):
            raise InvalidValue(f"{path}.code", "must be present with REFUSED, and only then")
        if (self.disposition is Disposition.ACKED) != (self.acked_at is not None):
            raise InvalidValue(f"{path}.acked_at", "must be present with ACKED, and only then")


@dataclass(frozen=True, slots=True, kw_only=True)
class Verdicts(Body):
    """One verdict for each proof in the request, in the same order."""

    verdicts: Annotated[tuple[Verdict, ...], Items(1, BATCH_MAX)]


@dataclass(frozen=True, slots=True)
class Refusals(Body):
    """The answer to the acknowledgement of sets. All other deliveries in it are ACKED."""

    refused: Annotated[tuple[Verdict, ...], Items(0, SET_MAX), REQUIRED] = ()
