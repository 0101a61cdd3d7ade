"""What programs of the last release rely on, and what a later platform may send."""

import msgspec
import pytest

from orbit.mysql.dsn import DSN
from orbit.protocol.http.tasks import DeliveryState, EventType, RecoverySafety, Resolution, TaskState
from orbit.protocol.json.enums import decode_response
from orbit.runtime.settings import Environment
from orbit.sdk import HTTPError, InvalidResponse, RetryPolicy, TaskRetryPolicy
from orbit.sdk.http.answer import refusal


@pytest.mark.parametrize("password", ["a:b", "a@b", "100%", "%zz:@%4"])
@pytest.mark.parametrize("layout", ["{}\n\n", "\n{}\r\n \r\n"])
def test_a_dsn_file_with_a_plain_password_and_empty_lines(tmp_path, password, layout):
    path = tmp_path / "dsn"
    path.touch(0o600)
    path.write_text(layout.format(f"mysql://u:{password}@h/d"))
    dsn = DSN.parse(Environment({"DSN_FILE": str(path)}).secret("DSN"))
    assert (dsn.user, dsn.password, dsn.hosts, dsn.database) == ("u", password, (("h", 3306),), "d")


@pytest.mark.parametrize("status", [302, 404, 503])
def test_a_proxys_answer_is_caught_under_both_names(status):
    error = refusal(status, {}.get, b"<html>", outcome_unknown=True)
    assert isinstance(error, HTTPError)
    assert isinstance(error, InvalidResponse)
    assert (error.status, error.code, error.message, error.temporary) == (status, None, None, True)
    assert str(HTTPError(status)) == f"HTTP {status}"


def test_a_tasks_policy_equals_the_submitted_one():
    stored, asked = TaskRetryPolicy(max_attempts=3), RetryPolicy(max_attempts=3)
    assert (stored == asked, asked == stored, stored != asked, len({stored, asked})) == (True, True, False, 1)
    assert stored != RetryPolicy()


@pytest.mark.parametrize("kind", [DeliveryState, EventType, RecoverySafety, Resolution, TaskState])
def test_an_unknown_value_is_kept_in_a_response_and_refused_in_a_request(kind):
    value = decode_response(b'"LATER"', kind)
    assert (value.value, str(value), msgspec.json.encode(value)) == ("LATER", "LATER", b'"LATER"')
    with pytest.raises(msgspec.ValidationError):
        msgspec.json.decode(b'"LATER"', type=kind)
