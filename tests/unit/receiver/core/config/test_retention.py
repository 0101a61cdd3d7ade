"""RECEIVER_RETENTION: what a person can write, and what holds without it."""

from contextlib import nullcontext
from dataclasses import replace
from datetime import timedelta
from types import SimpleNamespace

import pytest
from click.testing import CliRunner
from hypothesis import given
from hypothesis import strategies as st

from orbit.runtime.settings import SettingsError
from orbit.terminal.durations import spelled_out
from receiver.cli.repairing import prune
from receiver.core.config.retention import refuse_empty_setting
from receiver.core.ignored_settings import check_retention_setting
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


def retention_of(text):
    return load_consume_settings(VARIABLES | {"RECEIVER_RETENTION": text}).retention


@pytest.mark.parametrize("name", ["RECEIVER_RETENTION", "RECEIVER_MESSAGE_RETENTION"])
@pytest.mark.parametrize(
    ("text", "spellings"),
    [
        ("6m", "6min .* 186d"),
        ("6m 15d", "6min .* 186d"),
        ("2000m", "2000min"),
        ("7d 30d", "37d"),
        ("30 days and 7 days", "37d"),
        ("12h 7d", "1d 12h"),
        ("None", "off"),
    ],
)
def test_a_period_with_two_readings_is_refused_with_clear_spellings(name, text, spellings):
    with pytest.raises(SettingsError, match=f"{name}: .*{spellings}"):
        load_consume_settings(VARIABLES | {name: text})


def test_the_period_for_failed_tasks_is_checked_too():
    with pytest.raises(SettingsError, match="6min"):
        retention_of("1s,failed=6m")


def test_prune_refuses_an_age_with_two_readings():
    answer = CliRunner().invoke(prune, ["--older-than", "2000m"])
    assert (answer.exit_code, "2000min" in answer.output) == (2, True)


@pytest.mark.parametrize("text", ["7d", "6min", "6 minutes", "1h30m", "1d 12h", "1w 3d", "7d,failed=30d"])
def test_a_clear_period_is_accepted(text):
    assert retention_of(text)


def test_none_in_djangos_settings_is_only_refused_where_it_would_remove_tasks():
    with_none = SimpleNamespace(RECEIVER_RETENTION=None)
    with pytest.raises(SettingsError, match='"off"'):
        refuse_empty_setting(with_none, None, embedded=True)
    refuse_empty_setting(with_none, None, embedded=False)
    refuse_empty_setting(with_none, "off", embedded=True)  # a variable overrides the setting
    refuse_empty_setting(SimpleNamespace(), None, embedded=True)


@pytest.mark.parametrize(
    ("text", "embedded", "is_refused"),
    [("23h", False, True), ("1s,failed=30d", False, True), ("1d", False, False), ("1s", True, False)],
)
def test_a_worker_refuses_a_period_in_which_a_restore_would_repeat_tasks(text, embedded, is_refused):
    settings = replace(load_consume_settings(VARIABLES | {"RECEIVER_RETENTION": text}), embedded=embedded)
    with pytest.raises(SettingsError, match="at least 1d") if is_refused else nullcontext():
        check_retention_setting(settings)


@given(st.integers(1000, 36_500 * DAY_S * 1000))
def test_a_timedelta_of_django_keeps_its_length(milliseconds):
    text = spelled_out(length := timedelta(milliseconds=milliseconds))
    assert load_consume_settings(VARIABLES | {"RECEIVER_RETENTION": text}).retention == (length, length)


@pytest.mark.parametrize("length", [timedelta(), timedelta(days=-7), timedelta.max])
def test_a_timedelta_beyond_the_limits_is_told_them(length):
    with pytest.raises(SettingsError, match="between 1s and 36500d"):
        retention_of(spelled_out(length))


@pytest.mark.parametrize(
    ("of_tasks", "of_messages", "embedded", "days"),
    [
        ("", "", True, None),
        ("1s", "", False, None),
        ("7d,failed=90d", "", True, None),
        ("", "", False, None),
        ("off", "", True, None),
        ("off", "2d", False, 2),
        ("90d", "2d", True, 2),
        ("7d", "off", True, None),
    ],
)
def test_only_their_own_setting_removes_messages(of_tasks, of_messages, embedded, days):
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
