"""Remove the result from the JSON text of a stored event, and check a stored text against its digest. No I/O.

`receiver prune` removes the results of old events to save space. A pruned event has two fields instead of `result`:

- `result_sha256` is the digest of the result, so the event can still be compared with the copy of the result in its
  task's view.
- `kept_sha256` is the digest of the rest, so a later change of the text is found.

A third digest is in the column `event_sha256`. It covers the whole text as it arrived, and pruning leaves it as it is,
so a late duplicate of the event is still recognised.
"""

from __future__ import annotations

import hashlib
from enum import Enum
from typing import Final

import msgspec

from orbit.protocol.json import strict

_ANY_SIZE: Final = 1 << 31
_DIGEST_FIELDS: Final = frozenset({"result_sha256", "kept_sha256"})


class BodyState(Enum):
    WHOLE = "whole"
    PRUNED = "pruned"
    CHANGED = "changed"


class _PrunedEvent(msgspec.Struct):
    kept_sha256: str


_pruned_decoder: Final = msgspec.json.Decoder(_PrunedEvent)


def without_result(text: str) -> str | None:
    """Return the text of a pruned event, or None if there is nothing to remove."""
    fields = strict.parse(text.encode(), max_bytes=_ANY_SIZE)
    if not isinstance(fields, dict) or "result" not in fields or _DIGEST_FIELDS & fields.keys():
        return None
    rest = {name: value for name, value in fields.items() if name != "result"}
    rest["result_sha256"] = _digest(strict.canonical(fields["result"]))
    rest["kept_sha256"] = _digest(strict.canonical(rest))
    return strict.canonical(rest).decode()


def classify_body(text: str, sha256: str) -> BodyState:
    if _digest(text.encode()) == sha256:
        return BodyState.WHOLE
    try:
        kept_sha256 = _pruned_decoder.decode(text).kept_sha256
    except msgspec.MsgspecError:
        return BodyState.CHANGED
    # `kept_sha256` was computed before that field itself was added. Cutting the field out gives that text back.
    rest = text.replace(f'"kept_sha256":"{kept_sha256}",', "", 1)
    return BodyState.PRUNED if _digest(rest.encode()) == kept_sha256 else BodyState.CHANGED


def _digest(data: bytes) -> str:
    return hashlib.sha256(data).hexdigest()
