"""RECEIVER_RETENTION: what a person can write, and what holds without it."""

from dataclasses import replace
from datetime import timedelta

import pytest
from hypothesis import given
from hypothesis import strategies as st

from orbit.runtime.settings import SettingsError
from orbit.terminal.durations import spelled_out
from receiver.core.ignored_settings import describe_ambiguous_retention
from receiver.core.settings import find_wrong_settings, load_consume_settings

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
    settings = replace(load_consume_settings(VARIABLES | {"RECEIVER_RETENTION": text}), embedded=embedded)
    assert settings.retention == (seconds and tuple(timedelta(seconds=one) for one in seconds))


@pytest.mark.parametrize(
    "text", ["7", "0", "0s", "500ms", "1 month", "7d,30d", "failed=30d", "7d,failed=", "7d,failed=1d", "7d,lost=9d"]
)
def test_a_doubtful_setting_is_refused(text):
    variables = VARIABLES | {"RECEIVER_RETENTION": text}
    with pytest.raises(SettingsError, match="RECEIVER_RETENTION") as caught:
        load_consume_settings(variables)
    assert list(find_wrong_settings(variables)) == [str(caught.value)]


def doubt(text):
    variables = VARIABLES | {"RECEIVER_RETENTION": text}
    return describe_ambiguous_retention(variables, load_consume_settings(variables).retention)


@pytest.mark.parametrize(
    ("text", "means"),
    [
        ("6m", "after 6 minutes."),
        ("6m 15d", "after 15 days 6 minutes."),
        ("6m,failed=1d", "after 6 minutes, and failed ones after 1 day."),
        ("7d 30d", "after 37 days."),
        ("30 days and 7 days", "after 37 days."),
        ("1w 30d", "after 37 days."),
        ("12h 7d", "after 7 days 12 hours."),
        ("1h,failed=7d 30d", "after 1 hour, and failed ones after 37 days."),
    ],
)
def test_a_setting_that_can_be_misread_is_spelled_out(text, means):
    assert doubt(text).startswith("RECEIVER_RETENTION: ")
    assert means in doubt(text)


@pytest.mark.parametrize("text", ["", "off", "7d", "6min", "6 minutes", "1h30m", "1d 12h", "1w 3d", "7d,failed=30d"])
def test_a_clear_setting_gets_no_warning(text):
    assert doubt(text) is None


@given(st.integers(1000, 36_500 * DAY_S * 1000))
def test_a_timedelta_of_django_keeps_its_length_and_gets_no_warning(milliseconds):
    text = spelled_out(length := timedelta(milliseconds=milliseconds))
    assert load_consume_settings(VARIABLES | {"RECEIVER_RETENTION": text}).retention == (length, length)
    assert doubt(text) is None


@pytest.mark.parametrize("length", [timedelta(), timedelta(days=-7), timedelta.max])
def test_a_timedelta_beyond_the_limits_is_told_them(length):
    with pytest.raises(SettingsError, match="between 1s and 36500d"):
        doubt(spelled_out(length))


@pytest.mark.parametrize(
    ("of_tasks", "of_messages", "embedded", "days"),
    [
        ("", "", True, 35),
        ("1s", "", False, 35),
        ("7d,failed=90d", "", True, 90),
        ("", "", False, None),
        ("off", "", True, None),
        ("off", "2d", False, 2),
        ("90d", "2d", True, 2),
        ("7d", "off", True, None),
    ],
)
def test_only_their_own_setting_keeps_messages_for_less_than_35_days(of_tasks, of_messages, embedded, days):
    variables = VARIABLES | {"RECEIVER_RETENTION": of_tasks, "RECEIVER_MESSAGE_RETENTION": of_messages}
    assert replace(load_consume_settings(variables), embedded=embedded).message_retention == (
        days and timedelta(days=days)
    )


@pytest.mark.parametrize("text", ["35", "6m", "0d", "1 month", "7d,30d", "7d,failed=30d"])
def test_a_doubtful_period_for_messages_is_refused(text):
    variables = VARIABLES | {"RECEIVER_MESSAGE_RETENTION": text}
    with pytest.raises(SettingsError, match="RECEIVER_MESSAGE_RETENTION") as caught:
        load_consume_settings(variables)
    assert list(find_wrong_settings(variables)) == [str(caught.value)]
