"""Whatever a handler returns becomes exactly its JSON, or is refused with its place."""

from __future__ import annotations

import enum
import json
from collections.abc import Callable
from dataclasses import dataclass, field
from decimal import Decimal
from typing import Any, Final

import attrs
import msgspec
import pytest

from orbit.protocol.limits import Limits
from orbit.sdk.testing import FakePlatform
from orbit.sdk.usercode.results import TooLarge, Unfit, payload_of, text_of

pytestmark = pytest.mark.lowest

NAN: Final = float("nan")


class Float64(float):
    """Like numpy.float64."""

    def __repr__(self) -> str:
        return f"np.float64({float(self)})"

    __str__ = __repr__


class Count(int): ...


class Text(str):
    __slots__ = ()

    def __str__(self) -> str:
        return "something else"


class Share(float, enum.Enum):
    HALF = 0.5
    NONE = NAN


@dataclass
class Row:
    x: Any


@attrs.define
class Attrs:
    x: Any


class Struct(msgspec.Struct, rename={"x": "renamed"}):
    x: Any


@pytest.mark.parametrize(
    ("value", "text"),
    [
        (Float64(1.5), "1.5"),
        ({"a": [Float64(0.1), Count(3), Text("b")]}, '{"a":[0.1,3,"b"]}'),
        ({Text("a"): 1}, '{"a":1}'),
        (Row(Attrs(Struct(Float64(2.0)))), '{"x":{"x":{"renamed":2.0}}}'),
        (Share.HALF, "0.5"),
        ([None, Row(None), Attrs(None), "null"], '[null,{"x":null},{"x":null},"null"]'),
        ({"a": msgspec.Raw(b"[null, 1e2]")}, '{"a":[null,1e2]}'),
        (Decimal("1.50"), '"1.50"'),
    ],
)
def test_a_value_becomes_its_json(value: object, text: str) -> None:
    assert text_of(value, Limits()) == text


class Hostile:
    def __getattribute__(self, name: str) -> Any:
        raise SystemExit(name)


@dataclass
class Unset:
    x: int = field(init=False)


def circle() -> list[Any]:
    value: list[Any] = []
    value.append(value)
    return value


@pytest.mark.parametrize(
    ("value", "part"),
    [
        (NAN, "float at $"),
        (Float64("inf"), "Float64 at $"),
        (Row(NAN), "float at $.x"),
        (Attrs(NAN), "float at $.x"),
        (Struct(NAN), "float at $.x"),
        (Share.NONE, "Share at $"),
        (Row([Attrs({"ok": None, "4711": (1, Struct(Float64("nan")))})]), "Float64 at $.x[0].x[member 2][1].x"),
        ({"4711": object()}, "object at $[member 1]"),
        ([1, Hostile()], "Hostile at $[1]"),
        ([(one for one in "a")], "generator at $[0]"),
        (["a", "\ud800"], "str at $[1]"),
        ([1, 10**5000], "int at $[1]"),
        ([1, msgspec.Raw(b"{")], "Raw at $[1]"),
        ({1: 1, "1": 2}, "dict at $"),
        (msgspec.Raw(b"null"), "Raw at $"),
        ([Unset(), Hostile()], "Hostile at $[1]"),
        (Row([Unset(), NAN]), "float at $.x[1]"),
    ],
)
def test_what_is_no_json_is_refused_with_its_place_and_without_its_content(value: object, part: str) -> None:
    with pytest.raises(Unfit) as caught:
        text_of(value, Limits())
    assert caught.value.part == part
    assert caught.value.__context__ is None


def test_a_value_that_contains_itself_is_refused() -> None:
    with pytest.raises(Unfit, match="list at"):
        text_of(circle(), Limits())


@pytest.mark.parametrize("value", [lambda: "x" * 256 * 1024, lambda: [NAN] * 100_000])
def test_a_value_that_is_too_large_is_refused_at_once(value: Callable[[], object]) -> None:
    with pytest.raises(TooLarge):
        text_of(value(), Limits())


def test_a_payload_can_be_null_and_has_no_limit_here_but_is_strict_too() -> None:
    assert payload_of(None) == b"null"
    assert len(payload_of(["a" * 100] * 10_000)) > 1_000_000
    with pytest.raises(Unfit, match=r"float at \$\[1\]"):
        payload_of([None, float("nan")])


@pytest.mark.parametrize(
    ("key", "step"),
    [
        ("price", ".price"),
        (Text("价格"), ".价格"),
        ("größe in cm", '["größe in cm"]'),
        ("a\n\u202e", r'["a\n\u202e"]'),
        ("x" * 65, "[member 2]"),
        (17, "[member 2]"),
    ],
)
def test_keys_are_named_on_request(key: object, step: str) -> None:
    with pytest.raises(Unfit) as caught:
        payload_of({"lines": [{"ok": 1, key: NAN}]}, name_keys=True)
    assert caught.value.part == f"float at $.lines[0]{step}"


WRITERS: Final = [payload_of, lambda value: text_of(value, Limits())]


@pytest.mark.parametrize("write", WRITERS)
@pytest.mark.parametrize(
    "value", [{True: 3}, {False: None}, {None: [{True: None}]}, {True: 1, "1": 2}, {1: True, Text("a"): None, 1.5: 2}]
)
def test_keys_are_written_as_json_dumps_does(write, value):
    assert json.loads(write(Row(value))) == {"x": json.loads(json.dumps(value))}


@pytest.mark.parametrize("write", WRITERS)
@pytest.mark.parametrize(
    ("value", "part"),
    [
        ({True: 1, "true": 2}, "dict at $.x"),
        ({"false": 1, False: 2}, "dict at $.x"),
        ({None: 1, "null": 2}, "dict at $.x"),
        ({True: NAN}, "float at $.x[member 1]"),
        ({(1, 2): 3}, "tuple as a key at $.x"),
    ],
)
def test_no_key_makes_a_value_disappear(write, value, part):
    with pytest.raises(Unfit) as caught:
        write(Row(value))
    assert caught.value.part == part


async def test_the_test_kit_takes_the_keys_that_the_client_takes():
    platform = FakePlatform()
    assert bytes(platform.tasks[platform.submit("h", {True: 3})].payload) == b'{"true":3}'
