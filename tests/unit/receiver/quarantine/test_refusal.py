"""What is kept of a refused event, and in which members two events differ."""

from __future__ import annotations

from orbit.protocol.errors import InvalidValue
from receiver.inbox.outcome import Outcome
from receiver.quarantine.refusal import Refusal, different
from tests.support.wire.events import an_event, an_id


def test_an_invalid_event_is_kept_with_those_ids_that_are_valid() -> None:
    text = f'{{"event_id":"{an_id(1)}","result":"secret","task_id":7}}'
    refused = Refusal.of("d", text, Outcome.INVALID, InvalidValue("event.task_id", "must be an id"))
    assert (refused.event_id, refused.task_id, refused.reason) == (an_id(1), None, Outcome.INVALID)
    assert (refused.text, refused.detail) == (text, "event.task_id: must be an id")
    assert "secret" not in repr(refused)


def test_members_differ_by_their_text() -> None:
    one, other = an_event(1, result=1, error_code=None), an_event(1, event_type="task.failed", result=2)
    assert different(one.text, one.text) == []
    assert different(one.text, other.text) == ["error_code", "event_type", "result", "state"]
