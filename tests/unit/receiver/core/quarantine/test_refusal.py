"""What is kept of a refused event, and in which members two events differ."""

from __future__ import annotations

import pytest

from orbit.protocol.errors import InvalidValue
from receiver.core.inbox.outcome import HandlerFailed, Outcome
from receiver.core.quarantine.refusal import (
    RefusedEvent,
    UnparsedEvent,
    delivery_cause,
    differing_members,
    split_detail,
)
from receiver.core.records.old_requests import MAX_DETAIL
from receiver.testing import make_event
from tests.support.wire.events import an_event, an_id
from tests.support.wire.hand_backs import hand_back


def test_an_invalid_event_is_kept_with_those_ids_that_are_valid() -> None:
    text = f'{{"event_id":"{an_id(1)}","result":"secret","task_id":7}}'
    refused = RefusedEvent.from_error(
        "d", UnparsedEvent(text), Outcome.INVALID, InvalidValue("event.task_id", "must be an id")
    )
    assert (refused.event_id, refused.task_id, refused.reason) == (an_id(1), None, Outcome.INVALID)
    assert (refused.text, refused.detail) == (text, "event.task_id: must be an id")
    assert "secret" not in repr(refused)


def test_members_differ_by_their_text() -> None:
    one, other = an_event(1, result=1, error_code=None), an_event(1, event_type="task.failed", result=2)
    assert differing_members(one.text, one.text) == []
    assert differing_members(one.text, other.text) == ["error_code", "event_type", "result", "state"]


def failure(error: Exception, versions: str = "celery") -> RefusedEvent:
    event = make_event(hand_back(an_id(1), versions, {}), task_id=an_id(1))
    failed = HandlerFailed(event.event_id, "Error", "shop.py:7", None, "a text: of ours", error)
    return RefusedEvent.from_error("d", event, Outcome.HANDLER_FAILED, failed)


@pytest.mark.with_features
def test_only_the_message_of_a_celery_body_is_kept_and_it_stays_out_of_the_detail() -> None:
    refused = failure(ValueError("secret\nsecond line"))
    assert split_detail(refused.stored_detail) == ("Error at shop.py:7: a text: of ours", "secret\nsecond line")
    assert "secret" not in repr(refused) + refused.detail
    assert split_detail(failure(ValueError("secret"), "v1 v1").stored_detail) == (refused.detail, None)


class Unprintable(Exception):
    def __str__(self) -> str:
        raise RuntimeError


@pytest.mark.parametrize("error", [ValueError("\udc80" * 1000), ValueError(), Unprintable()])
@pytest.mark.with_features
def test_any_message_fits_the_column(error: Exception) -> None:
    assert len(failure(error).stored_detail.encode().decode()) <= MAX_DETAIL


@pytest.mark.parametrize("detail", ["Error at a.py:7", "Error at a.py:7: a text", "handler_failed: Error at a.py:7"])
def test_a_detail_gives_the_cause_that_orbit_has(detail: str) -> None:
    assert delivery_cause(Outcome.HANDLER_FAILED, detail) == "handler_failed: Error at a.py:7"
