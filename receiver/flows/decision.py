"""Decide from its counts whether a join releases its task. No I/O.

The option `after_any_end` is the join's field `any_end`.

| the members                                 | `after`  | `after_any_end` | a chord                           |
| ------------------------------------------- | -------- | --------------- | --------------------------------- |
| have all succeeded                          | released | released        | released                          |
| have all ended, and one has not succeeded   | held     | released        | failed, which Celery is told once |
| one has not succeeded, and others still run | held     | waiting         | held                              |
| one is missing from the outbox              | held     | held            |                                   |

*Held* means that waiting alone will not start the task. A join that is held or has failed goes on counting. So it is
still released if an operator's retry of the member succeeds, or if a missing member is submitted later and succeeds.
"""

from __future__ import annotations

from collections.abc import Collection

from receiver.core.records.join_states import FAILED, MISSING, OPEN_JOIN_STATES, PENDING, SUCCEEDED, Join, JoinState
from receiver.outbox.keys import derive_key


def failure_key(key: str) -> str:
    """Return the key of the task that tells Celery of a chord's failure, for the key of the chord's blocked row.

    It is computed from that key alone, so Celery is only told once, however often the failure is found.
    """
    return derive_key(f"failure of {key}")


def should_update_member(old: str | None, new: str) -> bool:
    """A success is final, so a member that reports twice counts once."""
    return old not in {SUCCEEDED, new}


def with_updated_counts(join: Join, old: str | None, new: str) -> Join:
    return join._replace(
        succeeded=join.succeeded + (new == SUCCEEDED),
        failed=join.failed + _has_failed(new) - _has_failed(old),
        missing=join.missing + (new == MISSING) - (old == MISSING),
    )


def _has_failed(state: str | None) -> bool:
    return state not in {None, PENDING, MISSING, SUCCEEDED}


def next_state(join: Join, added: Collection[str] = ()) -> JoinState:
    """`added` has the states of the members that Celery's `add_to_chord` has added later."""
    # A join has no key until its blocked task is written.
    if join.state not in OPEN_JOIN_STATES or join.key is None:
        return JoinState(join.state)
    if join.state == JoinState.READY:
        return JoinState.RELEASED
    all_ended = join.have_all_members_ended and PENDING not in added
    # This does not test for `failed == 0`, because there can be more members than `size`. If a chain fails before it
    # reaches a chord, Celery can report a failure for an extra member that never runs.
    all_succeeded = join.succeeded >= (join.size or 0) and FAILED not in added
    if all_ended and (join.any_end or all_succeeded):
        return JoinState.RELEASED
    if join.is_chord and (all_ended or join.state == JoinState.FAILED):
        return JoinState.FAILED
    has_failure = join.failed or FAILED in added
    is_held = join.missing or (has_failure and not join.any_end)
    return JoinState.HELD if is_held else JoinState.WAITING
