"""The cause of a task, from what its worker has reported."""

import random

import pytest

from orbit.protocol.http.causes import readable
from orbit.runtime.exceptions import class_name, portable_line
from orbit.server.decide.cause import cause_of


def cause(exception, line):
    return cause_of("HANDLER_RAISED", "UNKNOWN", exception, line, None)


def reported(name, file):
    """What a worker says about an exception of a class with this name, in the first line of this file."""
    with pytest.raises(BaseException) as caught:  # noqa: PT011 - the class is made here
        exec(compile("raise kind", file, "exec"), {"kind": type(name, (Exception,), {})})
    return class_name(caught.value), portable_line(caught.value)


def escaped(text):
    """As workers up to 5107209d have written a name."""
    return ascii(text)[1:-1]


@pytest.mark.parametrize("name", ["支付失败", "Ungültig", "भुगतान", "𠮷田", "很长" * 30])
def test_names_in_any_language_stay_as_they_are(name):
    assert reported(name, f"{name}/任务.py") == (name, f"{name}/任务.py:1")
    assert cause(name, f"{name}/任务.py:1") == f"{name} at {name}/任务.py:1"


@pytest.mark.parametrize("name", ["支付失败", "Ungültig", "𠮷田"])
def test_an_older_worker_gives_the_same_cause(name):
    assert cause(escaped(name), escaped(f"{name}.py:1")) == f"{name} at {name}.py:1"
    assert cause(escaped(name), None) == name


@pytest.mark.parametrize("sign", ["\x1b", "\n", "\x9b", "\u202e", "\u2028", "\udc80"], ids=escaped)
def test_control_characters_stay_escaped(sign):
    _, line = reported("KeyError", f"店{sign}.py")
    assert line == f"店{escaped(sign)}.py:1"
    assert cause("KeyError", line) == f"KeyError at {line}"
    assert cause("KeyError", f"店{sign}.py:1").isprintable()  # from a worker that escapes nothing


def test_a_sentence_is_no_class():
    assert cause("张三的卡被拒绝。", "shop.py:1") == cause("no money", "shop.py:1") == "HANDLER_RAISED"


def test_both_forms_of_any_file_s_name_have_one_text():
    chance = random.Random(1)
    pieces = ["\\", "u652f", "x41", "xe9", "U0011ffff", "支", "é", "𠮷", "\x1b", "\u202e", "'", '"', " "]
    for _ in range(300):
        file = "".join(chance.choices(pieces, k=chance.randint(1, 8)))
        _, line = reported("KeyError", file)
        assert readable(escaped(f"{file}:1")) == readable(line) == line
