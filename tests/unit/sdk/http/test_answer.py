"""Whose answer it is: Orbit's own refusals keep their code, everything else is named and passes."""

from __future__ import annotations

import json

import pytest

from orbit.sdk.errors import HTTPError, InvalidResponse
from orbit.sdk.http.answer import foreign, refusal, retry_after_s

pytestmark = pytest.mark.lowest

DATE = "Thu, 17 Dec 2026 06:00:00 GMT"


def body(**members: object) -> bytes:
    return json.dumps(
        {"code": "STATE_CONFLICT", "message": "the task is RUNNING", "request_id": "req-1"} | members
    ).encode()


def refused(status: int, content: bytes, **headers: str) -> HTTPError | InvalidResponse:
    given = {"Content-Type": "text/html; charset=x"} | headers
    return refusal(status, given.get, content, outcome_unknown=True)


def test_a_refusal_keeps_code_and_request_id_and_hides_the_sentence() -> None:
    error = refused(409, body(more=1))
    assert isinstance(error, HTTPError)
    assert (error.status, error.code, error.request_id) == (409, "STATE_CONFLICT", "req-1")
    assert error.message == "the task is RUNNING"
    assert str(error) == "HTTP 409 STATE_CONFLICT request_id=req-1"
    assert "RUNNING" not in repr(error)


def test_a_request_id_that_is_none_is_dropped() -> None:
    error = refused(409, body(request_id="a\nb"))
    assert isinstance(error, HTTPError)
    assert error.request_id is None


@pytest.mark.parametrize("status", [204, 302, 400, 401, 403, 404, 409, 426, 429, 500, 502, 503])
@pytest.mark.parametrize(
    "content",
    [
        b"",
        b"<html>502</html>",
        b"[]",
        b"null",
        b'{"code":"A"}',
        b'{"message":"Forbidden"}',
        b'{"code":"A","code":"B","message":"","request_id":""}',
        b'{"code":1,"message":"","request_id":""}',
        b'{"code":"drop table","message":"","request_id":""}',
        b"\xff",
        b'{"code":"A","message":"' + b"x" * 16_384 + b'","request_id":"r"}',
    ],
)
def test_what_is_not_orbits_word_is_named_by_status_and_content_type_and_passes(status: int, content: bytes) -> None:
    error = refused(status, content)
    assert isinstance(error, InvalidResponse)
    assert error.temporary
    assert str(error) == f"status {status}, text/html, is not an answer from Orbit; the outcome is unknown"


@pytest.mark.parametrize(
    ("given", "named"),
    [
        (None, "no content type"),
        ("", "no content type"),
        ("Text/HTML", "text/html"),
        (" application/problem+json ;charset=utf-8", "application/problem+json"),
        ("text/html\r\nx: orbit_token", "no content type"),
        ("a" * 200 + "/b", "no content type"),
    ],
)
def test_only_a_media_type_is_quoted(given: str | None, named: str) -> None:
    error = foreign(200, lambda name: given if name == "Content-Type" else None, "why", outcome_unknown=False)
    assert str(error) == f"status 200, {named}, is not an answer from Orbit: why"


@pytest.mark.parametrize(
    ("value", "seconds"),
    [
        (None, None),
        ("", None),
        ("120", 120.0),
        (" 7 ", 7.0),
        ("0", 0.0),
        ("-1", None),
        ("1.5", None),
        ("9" * 400, None),
        ("soon", None),
        ("Thu, 17 Dec 2026 06:02:00 GMT", 120.0),
        ("Thu, 17 Dec 2026 05:00:00 GMT", 0.0),
        ("Thu, 17 Dec 2026 06:02:00", None),
    ],
)
def test_retry_after_is_seconds_or_a_date_beside_the_answers_own(value: str | None, seconds: float | None) -> None:
    assert retry_after_s({"Retry-After": value, "Date": DATE}.get) == seconds


def test_a_date_alone_says_nothing_because_no_clocks_are_compared() -> None:
    assert retry_after_s({"Retry-After": DATE}.get) is None


def test_both_kinds_say_how_long_to_wait() -> None:
    assert refused(503, b"", **{"Retry-After": "30"}).retry_after_s == 30.0
    assert refused(503, body(code="UNAVAILABLE"), **{"Retry-After": "30"}).retry_after_s == 30.0
