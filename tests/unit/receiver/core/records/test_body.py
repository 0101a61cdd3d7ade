"""An event without its result can still be checked, and compared with the view of its task."""

from __future__ import annotations

import hashlib

import msgspec
import pytest

from receiver.core.records.body import BodyState, classify_body, without_result
from tests.support.wire.events import an_event

EVENT = an_event(1, result=msgspec.Raw(b'{"task_id":"x","n":1.50}'), attempt_id="b" * 32)


def test_only_the_result_goes_and_its_digest_stays() -> None:
    text = without_result(EVENT.text)
    assert text is not None
    before, after = msgspec.json.decode(EVENT.text), msgspec.json.decode(text)
    assert EVENT.result is not None
    assert after.pop("result_sha256") == hashlib.sha256(EVENT.result.encode()).hexdigest()
    del after["kept_sha256"], before["result"]
    assert after == before
    assert without_result(text) is None


def test_an_event_without_a_result_stays_whole() -> None:
    assert without_result(an_event(1).text) is None


def test_a_changed_text_is_found_before_and_after() -> None:
    text = without_result(EVENT.text) or ""
    assert classify_body(EVENT.text, EVENT.sha256) is BodyState.WHOLE
    assert classify_body(text, EVENT.sha256) is BodyState.PRUNED
    for good in (EVENT.text, text):
        for place in range(0, len(good), 7):
            changed = f"{good[:place]}{'0' if good[place] != '0' else '1'}{good[place + 1 :]}"
            assert classify_body(changed, EVENT.sha256) is BodyState.CHANGED, place


@pytest.mark.parametrize("text", ["", "{", "[]", "7", '{"kept_sha256":7}', "{}"])
def test_anything_else_is_changed(text: str) -> None:
    assert classify_body(text, EVENT.sha256) is BodyState.CHANGED
