"""RECEIVER_RETENTION: what a person can write, and what holds without it."""

from dataclasses import replace
from datetime import timedelta

import pytest

from orbit.runtime.settings import SettingsError
from receiver.settings import load_consume, wrong

VARIABLES = {
    "ORBIT_URL": "http://127.0.0.1:1",
    "ORBIT_QUEUE_ID": "1" * 32,
    "ORBIT_TOKEN": "t" * 43,
    "ORBIT_RECEIVER_DSN": "mysql://user:password@127.0.0.1/results",
}
DAY_S = 86_400


@pytest.mark.parametrize(
    ("text", "embedded", "seconds"),
    [
        ("", False, None),
        ("", True, (7 * DAY_S, 30 * DAY_S)),
        ("off", True, None),
        ("90s", True, (90, 90)),
        ("1h30m,failed=2d", False, (5400, 2 * DAY_S)),
        ("7 days, failed = 30 days", False, (7 * DAY_S, 30 * DAY_S)),
    ],
)
def test_the_retention_follows_the_setting_and_otherwise_the_mode(text, embedded, seconds):
    settings = replace(load_consume(VARIABLES | {"RECEIVER_RETENTION": text}), embedded=embedded)
    assert settings.retention == (seconds and tuple(timedelta(seconds=one) for one in seconds))


@pytest.mark.parametrize(
    "text", ["7", "0", "0s", "500ms", "1 month", "7d,30d", "failed=30d", "7d,failed=", "7d,failed=1d", "7d,lost=9d"]
)
def test_a_doubtful_setting_is_refused(text):
    variables = VARIABLES | {"RECEIVER_RETENTION": text}
    with pytest.raises(SettingsError, match="RECEIVER_RETENTION") as caught:
        load_consume(variables)
    assert list(wrong(variables)) == [str(caught.value)]
