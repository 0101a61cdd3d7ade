"""A verdict has the members that belong to its disposition."""

from __future__ import annotations

from typing import Any

import pytest

from orbit.protocol.errors import InvalidValue
from orbit.protocol.events.verdicts import Refusals, Verdict
from tests.support.wire.conversations import NOW, ident, released

AT = "2026-11-30T08:00:00.25Z"
RENEWED = {"delivery_id": ident(1), "epoch": "1", "disposition": "RENEWED", "lease_until": AT, "server_time": AT}


def test_a_renewal_is_read_and_written() -> None:
    verdict = Verdict.parse(RENEWED)
    assert (verdict.lease_until, verdict.server_time) == (NOW, NOW)
    assert verdict.to_body() == RENEWED


@pytest.mark.parametrize("name", ["lease_until", "server_time"])
def test_a_renewal_needs_both_times(name: str) -> None:
    for body in ({**RENEWED, name: None}, {key: value for key, value in RENEWED.items() if key != name}):
        with pytest.raises(InvalidValue) as caught:
            Verdict.parse(body, lenient=True)
        assert caught.value.path == f"body.{name}"


@pytest.mark.parametrize("value", [AT, None, 7])
def test_another_disposition_ignores_the_times(value: Any) -> None:
    body = RENEWED | {"disposition": "RELEASED", "lease_until": value, "server_time": value}
    assert (Verdict.parse(body),) == released(1).verdicts


def test_refusals_have_their_list_also_when_it_is_empty() -> None:
    assert Refusals().to_body() == {"refused": []}
    with pytest.raises(InvalidValue):
        Refusals.parse({}, lenient=True)
