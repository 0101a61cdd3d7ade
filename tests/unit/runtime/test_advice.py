"""Commands in messages get the form that works."""

import pytest

from orbit.runtime import advice
from receiver.cli import main


def test_all_commands_are_known():
    assert set(advice.COMMANDS.split("|")) == set(main.commands)


@pytest.mark.parametrize(
    ("text", "typed"),
    [
        ("receiver outbox list", "X receiver outbox list"),
        ("run: receiver verify, or `receiver bind`", "run: X receiver verify, or `X receiver bind`"),
        ("Look. receiver status", "Look. X receiver status"),
        ("receiver init && receiver replay", "X receiver init && X receiver replay"),
        ("run: RECEIVER_NAME=a receiver consume", "run: RECEIVER_NAME=a X receiver consume"),
        ("the receiver status uses a handler", "the receiver status uses a handler"),
    ],
)
def test_only_commands_change_and_only_once(monkeypatch, text, typed):
    monkeypatch.setattr(advice, "program", "X receiver")
    assert advice.as_typed(advice.as_typed(text)) == typed


@pytest.mark.parametrize(
    ("program", "orbit"),
    [
        ("python manage.py receiver", "python manage.py orbit"),
        ("python -m receiver receiver --settings=receiver", "python -m receiver orbit --settings=receiver"),
        ("./manage receiver '--pythonpath=my apps'", "./manage orbit '--pythonpath=my apps'"),
        ("DJANGO_SETTINGS_MODULE=receiver receiver", "DJANGO_SETTINGS_MODULE=receiver orbit"),
        (None, "orbit"),
    ],
)
def test_the_commands_of_orbit_start_like_those_of_the_receiver(monkeypatch, program, orbit):
    text = "the orbit task has failed; run: orbit task retry 7"
    monkeypatch.setattr(advice, "program", program)
    assert advice.as_typed(advice.as_typed(text)) == f"the orbit task has failed; run: {orbit} task retry 7"
