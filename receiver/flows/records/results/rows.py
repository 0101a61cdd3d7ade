"""The row formats of our Celery result backend (the table `receiver_results`), and the statements for them.

This module does no I/O, and does not import Celery. Its `CompanionWrite`s can also commit without a task.

The key of a row is Celery's id and a `part`, which says what the row has:

- The state of a task, or a saved group.
- A *piece* of a content that is too large for one row or for a task's result. The state then only has a reference to
  its pieces. The pieces of a task's outcome are written before it, and nothing refers to them until it commits.
- A chord's own *copy* of the outcome of a member. The chord needs a copy because another task can use the member's id
  before the chord ends.

An *outcome* is the state with which one run of a task ends, such as SUCCESS or RETRY. It is written in the transaction
that stores the run's result.

All texts are ASCII, so that no character set of an application's connection changes them. Stored rows have these
formats, so they may only be extended.
"""
# ruff: noqa: S608 - only constants are formatted

from __future__ import annotations

import hashlib
import re
import secrets
from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    from collections.abc import Sequence

    from receiver.outbox.records.inserts import CompanionWrite

TASK_PART: Final = ""
GROUP_PART: Final = "group"
CHORD_COPY_PREFIX: Final = "chord "
CHORD_COPY_EXPIRY_S: Final = 3600
"""A chord's copy expires after this time, but is kept for as long as its chord is open."""
PIECE_BYTES: Final = 256 * 1024
UNUSED_PIECES_S: Final = 30 * 24 * 3600
"""How long pieces are kept without a state that refers to them. A worker may have died before it reported the
outcome."""
_REPLACED_PIECES_S: Final = 60
"""How soon pruning examines the pieces of a state that is no outcome, such as one from `update_state`.

Such a state is often replaced, which leaves its pieces unused, so the time is short. The write of the next state cannot
delete them itself, because a reader that has just read the old state may be about to ask for its pieces.
"""

_PIECES_REFERENCE: Final = re.compile(r"pieces ([0-9a-f]{40}) (\d{1,4})")

_EXPIRY: Final = "ADDDATE(UTC_TIMESTAMP(6), INTERVAL %(expires_s)s SECOND)"
# The `{}` is filled with the values of `task_id` and `ended_at`, which only an outcome has.
_INSERT: Final = (
    "INSERT INTO receiver_results (result_id, part, state, content, task_id, ended_at, expires_at, due_at)"
    f" VALUES (%(id)s, %(part)s, %(state)s, %(content)s, {{}}, {_EXPIRY}, {_EXPIRY}) AS new ON DUPLICATE KEY UPDATE "
)


def _replace_if(condition: str, *columns: str) -> str:
    """MySQL assigns from left to right, so the columns that the condition reads must come last."""
    return ", ".join(f"{name} = IF({condition}, new.{name}, receiver_results.{name})" for name in columns)


_HAS_SUCCESS: Final = "receiver_results.state = 'SUCCESS'"
_NOT_OLDER: Final = "COALESCE(receiver_results.ended_at <= new.ended_at, TRUE)"
_FIRST_SUCCESS: Final = f"new.state = 'SUCCESS' AND NOT {_HAS_SUCCESS}"
_INSERT_OUTCOME: Final = _INSERT.format("%(task_id)s, %(ended_at)s")
_OUTCOME_COLUMNS: Final = ("content", "task_id", "expires_at", "due_at", "ended_at", "state")

WRITE_OUTCOME: Final = _INSERT_OUTCOME + _replace_if(f"{_NOT_OLDER} OR {_FIRST_SUCCESS}", *_OUTCOME_COLUMNS)
"""Writes the state with which a task has ended. Results arrive in any order, so an earlier outcome does not replace
a later one of the same id, unless it is the first success."""
WRITE_SECONDHAND_OUTCOME: Final = _INSERT_OUTCOME + _replace_if(
    f"{_NOT_OLDER} AND NOT {_HAS_SUCCESS} OR {_FIRST_SUCCESS}", *_OUTCOME_COLUMNS
)
"""The same for a state that does not come from the task's own run, such as the failure that is reported for it after
its worker has crashed. It never replaces a success."""

_ENDED_MEANWHILE: Final = (
    "COALESCE(receiver_results.ended_at > SUBDATE(UTC_TIMESTAMP(6), INTERVAL %(age_us)s MICROSECOND), FALSE)"
    " AND receiver_results.state <> 'RETRY'"
)
"""True if an outcome was stored after the start of the run that is now writing a state, `age_us` microseconds ago.

The task has then been declared over, although this run of its function still goes on. If its progress replaced the
outcome, the task would look unfinished for good. The outcome RETRY is excepted, because the next try will store another
one.
"""
# Writes a state that is no outcome. As with Celery's Redis backend, it does not replace a success, unless that is
# already due for pruning.
_WRITE_STATE: Final = _INSERT.format("NULL, NULL") + _replace_if(
    f"NOT ({_HAS_SUCCESS} AND receiver_results.due_at > UTC_TIMESTAMP(6)) AND NOT ({_ENDED_MEANWHILE})",
    *("content", "expires_at", "state", "due_at"),
)
_OVERWRITE: Final = _INSERT.format("NULL, NULL") + _replace_if("TRUE", "content", "expires_at", "due_at")
# This also clears `state`. The conditions above protect a SUCCESS, so a forgotten one would keep the failure of a later
# task with the same id from being stored.
_FORGET: Final = (
    "UPDATE receiver_results SET state = '', expires_at = UTC_TIMESTAMP(6), due_at = UTC_TIMESTAMP(6)"
    " WHERE result_id = %(id)s AND part = %(part)s"
)

_READ: Final = "SELECT result_id, CAST(content AS BINARY) FROM receiver_results FORCE INDEX (PRIMARY)"
READ: Final = f"{_READ} WHERE result_id IN %(ids)s AND part = %(part)s AND expires_at > UTC_TIMESTAMP(6)"
READ_READY: Final = f"{READ} AND state IN %(states)s"
READ_ALSO_EXPIRED: Final = f"{_READ} WHERE result_id IN %(ids)s AND part = %(part)s"
READ_PIECES: Final = (
    "SELECT CAST(content AS BINARY) FROM receiver_results FORCE INDEX (PRIMARY)"
    " WHERE result_id = %(id)s AND part IN %(parts)s ORDER BY part"
)


def stored_id(text: object) -> str:
    """Return an id or a state of Celery as it is stored."""
    text = str(text)
    if re.fullmatch(r"[!-~]{1,128}", text):
        return text
    return f"sha256 {hashlib.sha256(text.encode(errors='surrogatepass')).hexdigest()}"


def chord_copy_part(chord: str) -> str:
    """`chord` is the `stored_id` of the chord's group."""
    return CHORD_COPY_PREFIX + _digest(chord)


def split_into_pieces(result_id: str, content: str, due_s: int = UNUSED_PIECES_S) -> tuple[str, list[CompanionWrite]]:
    """Return a short reference to the pieces of a content, and the statements that write these pieces.

    Their names are partly random. Otherwise, pruning an expired state with the same content could delete the pieces of
    an outcome that has not committed yet.
    """
    starts = range(0, len(content), PIECE_BYTES)
    reference = f"pieces {_digest(content)}{secrets.token_hex(4)} {len(starts)}"
    common = {"id": result_id, "state": "", "expires_s": due_s}
    return reference, [
        (_OVERWRITE, common | {"part": part, "content": content[start : start + PIECE_BYTES]})
        for part, start in zip(referenced_parts(reference), starts, strict=True)
    ]


def referenced_parts(content: str) -> list[str]:
    match = _PIECES_REFERENCE.fullmatch(content)
    return [f"{match[1]} {number:04}" for number in range(int(match[2]))] if match else []


def join_pieces(reference: str, pieces: Sequence[bytes]) -> str | None:
    """Return the content that a reference stands for, or None if pieces are missing or damaged."""
    content = b"".join(pieces).decode(errors="replace")
    return content if _digest(content) in reference else None


def _digest(content: str) -> str:
    return hashlib.sha256(content.encode()).hexdigest()[:32]


def write_state(result_id: str, state: str, content: str, expires_s: int, age_s: float | None) -> list[CompanionWrite]:
    """Return the statements for a state that is not part of a task's outcome, such as one from `update_state`.

    `age_s` is how long the task that writes it has been running, or None outside of a task.
    """
    content, pieces = _split_if_large(result_id, content)
    values = {"id": result_id, "part": TASK_PART, "state": state, "content": content, "expires_s": expires_s}
    return [*pieces, (_WRITE_STATE, values | {"age_us": None if age_s is None else round(age_s * 1e6)})]


def write_group(result_id: str, content: str, expires_s: int) -> list[CompanionWrite]:
    content, pieces = _split_if_large(result_id, content)
    values = {"id": result_id, "part": GROUP_PART, "state": "", "content": content, "expires_s": expires_s}
    return [*pieces, (_OVERWRITE, values)]


def _split_if_large(result_id: str, content: str) -> tuple[str, list[CompanionWrite]]:
    return split_into_pieces(result_id, content, _REPLACED_PIECES_S) if len(content) > PIECE_BYTES else (content, [])


def forget(result_id: str, part: str) -> CompanionWrite:
    """Return the statement that lets a row expire now. A worker deletes it, unless a chord still needs its value."""
    return _FORGET, {"id": result_id, "part": part}
