"""The texts that are kept and logged of a handler's exception."""

import pytest

from orbit.sdk.usercode.exceptions import MESSAGE_MAX, TRACEBACK_MAX
from receiver.core.quarantine.failure import describe_failure, stack_text
from receiver.core.records.hand_backs import CELERY_ENCRYPTED
from receiver.testing import make_event
from tests.support.wire.events import an_event, an_id
from tests.support.wire.hand_backs import hand_back


def raised(error, cause=None):
    try:
        raise error from cause
    except BaseException as caught:  # noqa: BLE001
        return caught


class Broken(Exception):
    def __str__(self):
        raise SystemExit

    @property
    def __cause__(self):
        raise SystemExit


def test_a_stack_has_causes_but_no_messages():
    inner = raised(KeyError("private"), raised(OSError("private")))
    inner.add_note("private")
    stack = stack_text(raised(ExceptionGroup("private", [inner])))
    assert stack.index("OSError") < stack.index("KeyError") < stack.index("ExceptionGroup")
    assert stack.count(", in raised") == 3
    assert "private" not in stack


def test_a_cycle_of_causes_ends():
    error = KeyError()
    assert stack_text(raised(error, error)).count("KeyError") == 1


@pytest.mark.parametrize("make", [Broken, lambda: ValueError("\x1b[2J\r\u202e\udc80\0\n" * 9999)])
def test_texts_are_bounded_and_printable(make):
    error = raised(make())
    failure = describe_failure(an_event(1), error)
    assert 0 < len(failure.message) <= MESSAGE_MAX
    assert len(failure.traceback) <= TRACEBACK_MAX
    assert "in raised" in failure.traceback
    assert (failure.message + failure.traceback + stack_text(error)).replace("\n", "").isprintable()


@pytest.mark.with_features
@pytest.mark.parametrize("kind", ["value", "arguments", "celery"])
def test_an_encrypted_task_keeps_only_the_stack(kind, monkeypatch):
    from receiver.app.encrypted import encrypt_result, encrypt_to_members

    monkeypatch.setenv("RECEIVER_ENCRYPTION_KEYS", "A" * 43)
    results = {
        "value": encrypt_result("private", an_id(1)),
        "arguments": hand_back(an_id(1), "v1 v1", encrypt_to_members(b'"private"')),
        "celery": hand_back(an_id(1), CELERY_ENCRYPTED, {}),
    }
    error = raised(KeyError("private"))
    failure = describe_failure(make_event(results[kind], task_id=an_id(1)), error)
    assert (failure.message, failure.traceback) == ("encrypted", stack_text(error))
