"""What is read of an exception, whose own code may do anything."""

from __future__ import annotations

import asyncio
import json
import sysconfig
from collections.abc import Callable
from pathlib import Path
from typing import Any, Never

import pytest

from orbit.sdk.usercode.exceptions import MESSAGE_MAX, TRACEBACK_MAX, class_name, details, is_a, line_of, members

pytestmark = pytest.mark.lowest

HERE = __file__


class Liar(Exception):
    def __getattribute__(self, name: str) -> Never:
        raise SystemExit(name)


def caught(function: Callable[..., object], *arguments: object) -> BaseException:
    with pytest.raises(BaseException) as info:  # noqa: PT011 - any
        function(*arguments)
    return info.value


def raise_it(error: BaseException) -> Never:
    raise error  # the line


def number_of(text: str) -> int:
    lines = Path(HERE).read_text().splitlines()
    return next(number for number, line in enumerate(lines, 1) if text in line)


def test_an_exception_is_asked_nothing() -> None:
    error = caught(raise_it, Liar())
    assert class_name(error) == "Liar"
    assert is_a(error, Liar)
    assert not is_a(error, SystemExit)
    assert members(error) == [error]
    assert line_of(error) == f"{HERE}:{number_of('# the line')}"


def test_a_line_of_a_library_is_that_of_its_caller() -> None:
    error = caught(json.loads, "{")
    assert line_of(error) == f"{HERE}:{number_of('function(*arguments)')}"


def test_the_line_of_an_installed_program_is_not_that_of_a_library_it_called() -> None:
    file = f"{sysconfig.get_path('purelib')}/shop/results.py"
    names: dict[str, Any] = {"loads": json.loads}
    exec(compile("def handle(text):\n    loads(text)", file, "exec"), names)
    error = caught(names["handle"], "{")
    assert error.__traceback__ is not None
    assert line_of(error.with_traceback(error.__traceback__.tb_next)) == f"{file}:2"


async def test_the_line_of_a_group_is_that_of_its_first_member() -> None:
    async def fail() -> None:
        raise ValueError  # in a group

    async def both() -> None:
        async with asyncio.TaskGroup() as group:
            group.create_task(fail())

    with pytest.raises(ExceptionGroup) as info:
        await both()
    assert line_of(info.value) == f"{HERE}:{number_of('# in a group')}"


def test_an_exception_that_was_never_raised_has_no_line() -> None:
    assert line_of(ValueError()) == "an unknown line"


def test_groups_in_groups_have_one_list_of_members() -> None:
    first, second, third = ValueError(), KeyError(), SystemExit()
    inner = BaseExceptionGroup("x", [second, third])
    assert members(BaseExceptionGroup("x", [first, inner])) == [first, second, third]


class Mute(Exception):
    def __str__(self) -> Never:
        raise SystemExit


def test_details_are_opt_in_bounded_and_printable(monkeypatch: pytest.MonkeyPatch) -> None:
    for raised in (Liar(), Mute(), ValueError("\x1b\ud800" * 50_000), ValueError("a\n" * 50_000)):
        error = caught(raise_it, raised)
        for off in ("", "0", "false", "wrong"):
            monkeypatch.setenv("ORBIT_LOG_TRACEBACKS", off)
            assert details(error) == {}
        monkeypatch.setenv("ORBIT_LOG_TRACEBACKS", "1")
        message, trace, itself = details(error).values()
        assert itself is error
        assert "in raise_it" in trace
        assert len(message) <= MESSAGE_MAX
        assert len(trace) <= TRACEBACK_MAX
        assert (message + trace.replace("\n", "")).isprintable()
    assert details(KeyError("total"))["error_message"] == "'total'"
