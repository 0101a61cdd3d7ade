"""The task option `after=[key, ...]`, which holds a task back until other tasks have finished. No I/O.

`receiver.core.records.outbox.states` says how the keys are stored.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from typing import Any, Final

import msgspec

from orbit.protocol.errors import InvalidValue
from orbit.protocol.json.values import parse_key
from orbit.sdk.errors import InvalidRequest
from orbit.sdk.usercode.standins import plain
from receiver.core.context.origin import REPLAYED_TASK
from receiver.core.records.outbox.states import After, RowState, decode_after

MAX_KEYS: Final = 10_000
OPTIONS: Final = ("after", "after_any_end")

_MAX_KEYS_IN_ERROR: Final = 5


def parse_after(key: str, option: object, any_end: object) -> After | None:
    """Return None if the task `key` need not wait. Raises InvalidRequest."""
    if any_end not in (True, False):
        raise InvalidRequest("after_any_end: must be True or False")
    if option is None:
        return None
    # A single key is iterable too.
    if isinstance(plain(option), str | bytes) or not isinstance(option, Iterable):
        raise InvalidRequest(f"after: must be a list of keys, as in after=[key], not a {type(option).__name__}")
    try:
        keys = dict.fromkeys(
            parse_key(plain(awaited_key), f"after[{index}]") for index, awaited_key in enumerate(option)
        )
    except InvalidValue as error:
        raise InvalidRequest(f"{error}: the key that submit() returns, or the `key` of a statement") from None
    if len(keys) > MAX_KEYS:
        raise InvalidRequest(f"after: has {len(keys)} keys, but at most {MAX_KEYS} are allowed; join them in stages")
    if key in keys:
        raise InvalidRequest(f"after: the task {key} cannot wait for itself")
    return After(tuple(keys), bool(any_end)) if keys else None


def as_blocked_row(row: dict[str, Any], after: After) -> dict[str, Any]:
    return row | {
        "request_hex": row["request_hex"] + msgspec.json.encode(after).hex(),
        "state": RowState.BLOCKED.value,
        "reason": None,
    }


def required_keys(row: Mapping[str, Any]) -> Sequence[str]:
    """Return the keys that this row waits for, which must be in the outbox before it is written.

    None are required during a replay, while `REPLAYED_TASK` is set. A restore from a backup may have removed the rows
    of the keys, and that must not keep a result from being stored.
    """
    # The JSON of `After` follows the request, which has two hexadecimal digits for each of its bytes.
    after_hex = row["request_hex"][2 * row["request_bytes"] :]
    return decode_after(bytes.fromhex(after_hex)).keys if after_hex and REPLAYED_TASK.get() is None else ()


def check_keys_exist(keys: Sequence[str], rows: Iterable[Sequence[Any]]) -> None:
    """Raise InvalidRequest unless all keys are in `rows`, the answer to the caller's SELECT of them in the outbox.

    A task can thus only wait for earlier ones, never in a cycle.
    """
    existing = {key.decode() if isinstance(key, bytes | bytearray) else key for key, _state in rows}
    if unknown := [key for key in keys if key not in existing]:
        more = f" and {len(unknown) - _MAX_KEYS_IN_ERROR} more" if len(unknown) > _MAX_KEYS_IN_ERROR else ""
        raise InvalidRequest(
            f"after: the outbox has no task with the key {', '.join(unknown[:_MAX_KEYS_IN_ERROR])}{more};"
            " submit it first, to the same queue"
        )
