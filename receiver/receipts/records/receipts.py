"""The SQL of `receiver_receipts`, by which `once` commits a step of a task only once, despite retries of the task.

A receipt commits in the application's own transaction, and has the step's return value. The application's driver
executes these statements:

    INSERT, with no value  ->  the application's own statements  ->  STORE_VALUE  ->  COMMIT

A receipt never changes after its COMMIT. If a committed receipt has no value, one of the application's statements, such
as TRUNCATE, has made MySQL commit in the middle of the call. A transaction locks its one receipt before any of the
application's rows, so a second attempt waits at the INSERT while it holds no lock.

`first_time` also writes receipts when a task calls it. It has no return value to wait for, so its INSERT already has
the JSON value `null`, and no STORE_VALUE follows.

A receipt can have a *note*, by which a later attempt checks that it is making the same call. The note is a second row,
written by the same INSERT. It can have the function's name, and the digest of `content`, an optional argument with the
data that the call works on. A receipt's `step` is hexadecimal, and a note's begins with a hyphen, which sorts before
all digits. So IS_RECEIPT can exclude the notes.

A function that commits with keys is named by a row whose `step` begins with an asterisk. A task can have many steps, so
these only write such a row until one is known to have committed; see `receiver.receipts.changed_keys`.

If callbacks follow the COMMIT, a further row says whether they have finished; see `receiver.receipts.callbacks`. Its
`step` begins with a plus sign. Both signs also sort before all digits.
"""
# ruff: noqa: S608 - only constants are formatted

from __future__ import annotations

import hashlib
from collections.abc import Mapping
from typing import Final, NamedTuple

PAGE_SIZE: Final = 1000
_SHORT_VALUE_BYTES: Final = 1024

_WHERE_HISTORY: Final = "task_key = %(task_key)s AND queue_id = %(queue_id)s"
_WHERE_STEP: Final = f"{_WHERE_HISTORY} AND step = %(step)s"
_ATTEMPT_VALUES: Final = (
    "%(task_key)s, %(queue_id)s, CONVERT(UNHEX(%(celery_id_hex)s) USING utf8mb4), %(task_id)s, %(attempt_id)s,"
    " CONNECTION_ID(), UTC_TIMESTAMP(6)"
)

IS_RECEIPT: Final = "step >= '0'"
INSERT: Final = (
    "INSERT INTO receiver_receipts (task_key, queue_id, celery_id, task_id, attempt_id, session_id, written_at, step,"
    f" value) VALUES ({_ATTEMPT_VALUES}, %(step)s, %(value)s)"
)
STORE_VALUE: Final = (
    f"UPDATE receiver_receipts SET value = %(value)s WHERE {_WHERE_STEP}"
    " AND attempt_id = %(attempt_id)s AND value IS NULL"
)
SET_CALLBACKS: Final = f"UPDATE receiver_receipts SET value = %(value)s WHERE {_WHERE_STEP}"
READ: Final = f"SELECT attempt_id, session_id, value FROM receiver_receipts WHERE {_WHERE_STEP}"
READ_WITH_CALLBACKS: Final = (
    f"SELECT attempt_id, session_id, value FROM receiver_receipts WHERE {_WHERE_HISTORY}"
    " AND step IN (%(step)s, %(callbacks_step)s) ORDER BY step DESC"
)
"""The receipt comes first."""
READ_LOCKING: Final = (
    f"SELECT step, attempt_id, value FROM receiver_receipts WHERE {_WHERE_HISTORY} AND step IN (%(step)s,"
    " %(note_step)s) LOCK IN SHARE MODE"
)
"""Read a receipt and its note with a lock, for a transaction whose snapshot can be older than they are."""
KEYLESS_NOTES: Final = (
    f"SELECT step, attempt_id, IF({IS_RECEIPT}, NULL, value) FROM receiver_receipts WHERE {_WHERE_HISTORY}"
    " AND (step LIKE %(notes)s OR step = %(step)s)"
)
"""Read the notes about functions without keys, at most two for each function, and one function's own receipt."""
KEYLESS_NOTES_LOCKING: Final = f"{KEYLESS_NOTES} LOCK IN SHARE MODE"
EARLIER_CALLS: Final = (
    f"SELECT DISTINCT step LIKE %(names)s, IF({IS_RECEIPT}, NULL, value) FROM receiver_receipts WHERE {_WHERE_HISTORY}"
    " AND (step LIKE %(names)s OR step LIKE %(notes)s OR step = %(step)s) AND attempt_id <> %(attempt_id)s"
)
"""Read the functions that other attempts have committed: whether each had a key, and its note."""
SHORT_VALUES: Final = (
    f"SELECT step, value FROM receiver_receipts WHERE {_WHERE_HISTORY} AND step > %(after)s"
    f" AND attempt_id <> %(attempt_id)s AND LENGTH(value) <= {_SHORT_VALUE_BYTES} ORDER BY step LIMIT {PAGE_SIZE}"
)
"""Read a page of the receipts that other attempts have written, if their values are short. A later attempt caches
these, so that it can skip their steps without a query for each.
"""
SAVEPOINT: Final = "SAVEPOINT receiver_once"
ROLLBACK_TO_SAVEPOINT: Final = "ROLLBACK TO SAVEPOINT receiver_once"
"""These two stand in for a commit and a rollback by the step's function, which must not end the real transaction."""
PREPARE_KILL: Final = "PREPARE once_kill FROM %(kill)s"
EXECUTE_KILL: Final = "EXECUTE once_kill"
"""PREPARE_KILL and EXECUTE_KILL end the MySQL session of an earlier attempt that still has the lock on a receipt. The
KILL is prepared, because a proxy could intercept a plain one.
"""


class Receipt(NamedTuple):
    """`session_id` is MySQL's id of the connection that has written the receipt."""

    attempt_id: str
    session_id: int
    value: str | None


def insert_for(values: Mapping[str, object]) -> str:
    """Return the INSERT for a receipt, and for the note and the name that `values` may have."""
    further = [f"({_ATTEMPT_VALUES}, %({row}_step)s, %({row})s)" for row in ("note", "name") if row in values]
    return ", ".join([INSERT, *further])


def step_of(scope: str, key: str) -> str:
    """Return the column `step` for the `key` that the application has passed to `once`.

    `scope` has the task's name and a digest of its payload, to tell apart two tasks with the same `task_key`. Stored
    receipts depend on this formula, so it may never change.
    """
    return hashlib.sha256(f"{scope}\n{key}".encode()).hexdigest()[:32]


def note_step_of(step: str) -> str:
    return f"-{step[1:]}"


def callbacks_step_of(step: str) -> str:
    return f"+{step[1:]}"


def name_step_of(shared_step: str, step: str) -> str:
    """Each step has its own row for its function's name, so that concurrent steps do not wait for each other."""
    return f"*{shared_step[:15]}{step[:16]}"


def names_pattern(shared_step: str) -> str:
    return name_step_of(shared_step, "%")


def keyless_notes_pattern(shared_step: str) -> str:
    """Return a LIKE pattern for the note of the receipt without a key, and for the two kinds of notes below."""
    return f"{_keyless_prefix(shared_step)}%"


def entry_step_of(shared_step: str, number: int) -> str:
    """Return `step` for the note that lists a further function without a key.

    These notes are numbered, so that of two attempts that have not seen each other's, one gets a duplicate key.
    """
    return f"{_keyless_prefix(shared_step)}#{number}"


def failure_step_of(shared_step: str, function: str) -> str:
    """Return `step` for the note that a function has answered the exception that then ended its attempt."""
    return f"{_keyless_prefix(shared_step)}!{step_of('', function)[:15]}"


def _keyless_prefix(shared_step: str) -> str:
    return note_step_of(shared_step)[:16]
