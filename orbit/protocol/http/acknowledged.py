"""What a subscription's consumers have acknowledged since a checkpoint, so that they can notice a loss of their own."""

from __future__ import annotations

from typing import Annotated, Final

from msgspec import UNSET, Meta, Struct, UnsetType

MAX_OPEN: Final = 3000

Number = Annotated[int, Meta(ge=0, le=2**53 - 1)]


class Checkpoint(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """Stands for the deliveries up to the number `after`, except the `open` ones. The empty object is the beginning.

    `at_ms` is when Orbit made it, in Unix time. Send it back unchanged.
    """

    after: Number = 0
    at_ms: Number = 0
    open: Annotated[tuple[Number, ...], Meta(max_length=MAX_OPEN)] = ()


class AcknowledgedPage(Struct, frozen=True, kw_only=True, omit_defaults=True):
    """Events that were acknowledged since a checkpoint. An event can be in more than one answer.

    `next` asks for the following page. `checkpoint` is the one to keep for another time, provided that the request had
    such a one. It stays behind `recent` deliveries, because others may still be committed between these.
    """

    event_ids: list[str]
    checkpoint: Checkpoint
    recent: bool = False
    next: Checkpoint | UnsetType = UNSET
