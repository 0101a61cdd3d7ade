"""Anybody can submit a payload, so a task's page must also open if it is no message of Celery."""

import pytest
from structlog.testing import capture_logs

from orbit.protocol.http.celery import CeleryCall
from receiver.dashboard.arguments import format_whole_arguments


@pytest.mark.parametrize(("payload", "reason"), [(b"secret", "JSONDecodeError"), (b'{"secret": 1}', "KeyError")])
def test_an_unreadable_message_is_logged_without_its_content(payload, reason):
    with capture_logs() as lines:
        assert format_whole_arguments(payload, CeleryCall(argsrepr="(...)")) == {}
    assert [(line["event"], line["reason"]) for line in lines] == [("whole arguments not shown", reason)]
    assert "secret" not in str(lines)
