"""What the commands say about the errors of others."""

from __future__ import annotations

import pytest

from orbit.mysql.errors import Kind, NotCommitted, Stage
from orbit.protocol.errors import ErrorCode
from orbit.sdk import HTTPError
from receiver.core.fatal_errors import explain_error


def test_a_missing_permission_is_named() -> None:
    said = "the credential does not have the permission events:manage\x1b[2J"
    text = explain_error(HTTPError(403, ErrorCode.PERMISSION_DENIED, "r1", said))
    assert "does not have the permission events:manage" in text
    assert text.isprintable()


@pytest.mark.parametrize(
    "error",
    [
        NotCommitted(1146, Kind.DEFECT, Stage.WORKING),
        NotCommitted(1142, Kind.CONFIGURATION, Stage.WORKING),
        NotCommitted(2003, Kind.RECONNECT, Stage.OPENING, "cannot connect"),
    ],
    ids=lambda error: str(error.errno),
)
def test_the_variable_that_was_used_is_named(error: NotCommitted) -> None:
    assert "ORBIT_RECEIVER_DSN" in explain_error(error)
    other = explain_error(error, "ORBIT_RECEIVER_PRUNE_DSN")
    assert "ORBIT_RECEIVER_PRUNE_DSN" in other
    assert "ORBIT_RECEIVER_DSN" not in other
