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
        ("run: RECEIVER_NAME=a receiver consume", "run: RECEIVER_NAME=a X receiver consume"),
        ("the receiver status uses a handler", "the receiver status uses a handler"),
    ],
)
def test_only_commands_change_and_only_once(monkeypatch, text, typed):
    monkeypatch.setattr(advice, "program", "X receiver")
    assert advice.as_typed(advice.as_typed(text)) == typed
