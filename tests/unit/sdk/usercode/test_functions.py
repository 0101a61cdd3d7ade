"""What a function is, however it is wrapped."""

from __future__ import annotations

import functools
from collections.abc import Iterator
from typing import Any

import pytest

from orbit.sdk.usercode.functions import returns_nothing, yields

pytestmark = pytest.mark.lowest


def nothing(one: Any) -> None: ...


def early(one: Any) -> None:
    if one:
        return
    nothing(one)


def either(one: Any) -> Any:
    return one or None


def sometimes(one: Any) -> Any:
    if one:
        return one
    return None


def chosen(one: Any) -> Any:
    return None if one else one


def constant(one: Any) -> int:
    return 1


async def later(one: Any) -> None: ...


def generator(one: Any) -> Iterator[None]:
    yield


class Service:
    def method(self, one: Any) -> None: ...

    def __call__(self, one: Any) -> Any:
        return later(one)


@pytest.mark.parametrize("function", [nothing, early, functools.partial(nothing), Service().method])
def test_a_function_without_a_value_to_return(function: Any) -> None:
    assert returns_nothing(function)


@pytest.mark.parametrize(
    "function", [either, sometimes, chosen, constant, later, generator, Service(), functools.lru_cache(later), print]
)
def test_a_function_that_may_return_something(function: Any) -> None:
    assert not returns_nothing(function)


def test_a_generator_behind_a_partial() -> None:
    assert yields(functools.partial(generator))
    assert not yields(later)
