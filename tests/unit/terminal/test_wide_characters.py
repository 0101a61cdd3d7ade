"""Tables with characters that take two columns of a terminal."""

import pytest

from orbit.terminal.lines import word
from orbit.terminal.tables import WRAPPED, table


def columns(text):
    return len(text.encode("gbk"))  # two bytes for a Chinese character, and one for ASCII


def lines_of(causes, width=100):
    return table([{"cause": word(one), "retried": word("|")} for one in causes], width).splitlines()


@pytest.mark.parametrize("cause", ["支付失败 at 商店.py:7", "支" * 50, "x" + "支" * 50])
def test_the_next_column_stays_straight_and_no_character_is_lost(cause):
    _, *lines = lines_of(["KeyError", cause])
    (begins,) = {columns(line.partition("|")[0]) for line in lines if "|" in line}
    assert begins <= WRAPPED + 3
    assert "".join(line.strip(" |") for line in lines[1:]) == cause


def test_a_column_that_they_push_out_of_the_terminal_is_left_out():
    assert lines_of(["支" * 10], width=29)[0].split() == ["cause", "retried"]
    assert lines_of(["支" * 10], width=28)[0].split() == ["cause"]
