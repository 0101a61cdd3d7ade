"""Which causes a value of --cause selects."""

import pytest

from receiver.core.inbox.cause import signature
from receiver.core.quarantine.selection import selects

KEY = f"handler_failed: {signature('KeyError', None, '/app/shop.py:7')}"


@pytest.mark.parametrize(
    ("value", "cause"),
    [
        (KEY, KEY),
        ("KeyError", KEY),
        ("KeyError at /app/shop.py:7", KEY),
        ("IntegrityError", f"handler_failed: {signature('IntegrityError', 1062, '/app/shop.py:7')}"),
        ("KeyMissing", f"handler_failed: {signature('KeyMissing(2027)', None, '/app/shop.py:7')}"),
        ("支付失败", f"handler_failed: {signature('支付失败', None, '/app/shop.py:7')}"),
        ("version_conflict", "version_conflict"),
    ],
)
def test_a_cause_is_selected_whole_or_by_its_class(value, cause):
    assert selects(value, cause)


@pytest.mark.parametrize("value", ["", "Key", "Error", "keyerror", "handler_failed", "KeyError at /app/shop.py:70"])
@pytest.mark.parametrize("cause", [KEY, "unavailable: connection lost", None])
def test_a_similar_value_selects_nothing(value, cause):
    assert not selects(value, cause)
