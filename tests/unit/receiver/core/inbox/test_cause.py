"""A cause is a stored format, so these texts are pinned."""

import pytest

from receiver.core.inbox.cause import read_cause
from receiver.core.inbox.outcome import HandlerFailed


@pytest.mark.parametrize(
    ("errno", "line", "stored"),
    [
        (None, "shop.py:7", "shop.Error at shop.py:7"),
        (1146, "shop.py:7", "shop.Error with MySQL error 1146 at shop.py:7"),
        (None, "a with MySQL error 1 at b.py:7", "shop.Error at a with MySQL error 1 at b.py:7"),
    ],
)
def test_a_handlers_failure_is_read_as_it_was_written(errno, line, stored):
    assert HandlerFailed("event", "shop.Error", line, errno).signature == stored
    assert read_cause(f"handler_failed: {stored}") == ("handler_failed", errno)


@pytest.mark.parametrize("text", ["version_conflict", "invalid address", ""])
def test_any_other_text_stays_whole(text):
    assert read_cause(text) == (text, None)
