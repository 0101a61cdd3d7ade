"""Build the task that reports the failure of a discarded `exactly_once` task to Celery. No I/O.

The task's event is discarded when its body has failed for the last time, or when an operator gives it up. The body then
never commits, and Celery would never learn the task's outcome. So the discard also writes a *notice* into the outbox,
an internal task that reports the failure.
"""

from __future__ import annotations

from collections.abc import Mapping
from importlib.util import find_spec
from typing import TYPE_CHECKING, Any

from orbit.mysql.statement import Statement
from orbit.sdk.errors import InvalidRequest
from receiver.core.handler import hand_backs
from receiver.core.records.access import pyformat_sql
from receiver.outbox.records.inserts import insert_for
from receiver.outbox.request import build_row, with_payload_comparison

if TYPE_CHECKING:
    from orbit.protocol.events.event import Event


def failure_notice_row(event: Event, outcome: Mapping[str, object] | None = None) -> dict[str, Any] | None:
    """Return the notice as a row for the outbox, or None if the event is not for the body of a Celery task.

    Raises InvalidRequest if Celery is not installed.
    """
    if hand_backs.handed_back_versions(event) not in hand_backs.CELERY_BODIES:
        return None
    if find_spec("celery") is None:
        raise InvalidRequest(
            f"discarding the result of task {event.task_id} here would leave it PENDING in Celery, without its"
            " errbacks; discard it where Celery is installed"
        )
    from receiver.celery import failures
    from receiver.celery.messages import conversion

    if outcome is None:
        outcome = failures.failure_outcome(failures.Discarded(f"the result of task {event.task_id} was discarded"))
    task = conversion.build_discard_announcement(hand_backs.handed_back_payload(event), event.event_id, outcome)
    # The notice's idempotency key is derived from the event's id, so a second discard finds the first notice's row. For
    # such a derived key, `with_payload_comparison` makes the INSERT accept that row, even if it has another `outcome`.
    return with_payload_comparison(build_row(*task), task.key)


def notice_insert_statement(row: dict[str, Any]) -> Statement:
    return pyformat_sql(insert_for(row))
