"""A return value of `once` comes back as it was, or with a conversion that the manual names, or not at all."""

import json
import sys
from collections import Counter, deque
from collections.abc import Sequence
from dataclasses import dataclass, field
from datetime import datetime
from decimal import Decimal
from enum import Enum, Flag, StrEnum
from secrets import token_urlsafe
from typing import Any, NamedTuple
from uuid import UUID, uuid4
from zoneinfo import ZoneInfo

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from pydantic import BaseModel, Field, PrivateAttr, SecretStr, field_serializer, field_validator

from receiver.receipts.values import VALUE_BYTES, Unreadable, dump, load


class Status(Enum):
    PAID = "paid"


class Size(StrEnum):
    BIG = "big"


class Right(Flag):
    READ = 1
    WRITE = 2


class Pair(NamedTuple):
    left: int
    right: Decimal


@dataclass
class Line:
    price: Decimal
    weight: float = 0.5


@dataclass
class GiftLine(Line):
    note: str = ""


@dataclass
class Numbers:
    items: Sequence[int] | None


@dataclass
class Box:
    content: Any


@dataclass
class Doubling:
    count: int = field(compare=False)

    def __post_init__(self):
        self.count *= 2


class Login(BaseModel):
    password: SecretStr

    def __repr__(self):
        """The tests compare by `repr`, which must tell a secret from its mask."""
        return f"Login({self.password.get_secret_value()!r})"


class OpenLogin(Login):
    @field_serializer("password")
    def reveal(self, password):
        return password.get_secret_value()


class Price(BaseModel):
    cents: int = Field(le=100_000)

    @field_validator("cents", mode="before")
    @classmethod
    def from_euros(cls, euros):
        return euros * 100


class Patch(BaseModel):
    name: str | None = None
    id: UUID = Field(default_factory=uuid4)


class Marked(BaseModel):
    _mark: int = PrivateAttr(0)
    hidden: int = Field(0, exclude=True)


def marked():
    model = Marked()
    model._mark = 1
    return model


def returning(hint):
    def function(): ...

    function.__annotations__["return"] = hint
    return function


def both_calls(value, hint=Any, *, is_encrypted=False):
    stored = dump(value, returning(hint), is_encrypted=is_encrypted)
    assert (stored.text.isascii(), stored.loss) == (True, None)
    return stored.value, load(stored.text, returning(hint))


@pytest.mark.parametrize(
    ("value", "hint"),
    [
        ({"total": Decimal("9.90"), 7: Status.PAID}, Any),
        ({"total": Decimal("9.90"), 7: Status.PAID}, "Undefined"),
        ({(1, 2): Line(Decimal(1)), "nan": float("nan")}, dict[Any, Line | float]),
        ((Line(Decimal("9.90")), Decimal(1), 0.1), tuple[Line, Any, Any]),
        ([Line(Decimal(1)), GiftLine(Decimal(1))], list[Line | GiftLine]),
        ({"b": Line(Decimal(1)), "a": Line(Decimal(2))}, dict[str, Line]),
        (Box({"ratio": 0.1}), Box),
        (Pair(1, Decimal(2)), Pair),
        (Right.READ | Right.WRITE, Right),
        (Login(password=""), Login),
        ("订" * 200_000, Any),
        (Box("订" * 200_000), Box),
    ],
    ids=lambda value: type(value).__name__,
)
def test_each_member_comes_back_as_it_was(value, hint):
    assert list(map(repr, both_calls(value, hint))) == [repr(value)] * 2


REPEATED_HOUR = datetime(2026, 10, 25, 2, 30, fold=1, tzinfo=ZoneInfo("Europe/Berlin"))


@pytest.mark.parametrize(
    ("value", "hint", "converted"),
    [
        (Line(Decimal("9.90"), 1), Any, {"price": "9.90", "weight": 1}),
        ([Line(Decimal(1), 1), Decimal(1)], list, [{"price": "1", "weight": 1}, Decimal(1)]),
        (Line(1, 1), Line, Line(Decimal(1), 1.0)),
        (GiftLine(Decimal(1)), Line, Line(Decimal(1))),
        (Numbers((1, 2)), Numbers, Numbers([1, 2])),
        ([Counter("a"), Size.BIG, Status.PAID], Any, [{"a": 1}, "big", Status.PAID]),
        (Pair(1, Decimal(2)), Any, (1, Decimal(2))),
        ([REPEATED_HOUR, Status.PAID], Any, [datetime.fromisoformat("2026-10-25T02:30+01:00"), Status.PAID]),
    ],
)
def test_the_conversions_of_the_manual_stay(value, hint, converted):
    assert list(map(repr, both_calls(value, hint))) == [repr(converted)] * 2


@pytest.mark.parametrize(
    ("value", "hint"),
    [
        (Login(password="hunter2"), Login),
        ([Login(password="hunter2")], Any),
        (Price(cents=2), Price),
        (Price(cents=12), Price),
        (Doubling(1), Doubling),
        (Box((1, 2)), Box),
        (Box({"hunter2": Decimal(1)}), Box),
        (marked(), Marked),
        (Marked(hidden=1), Marked),
        (Line(Decimal(1)), "Undefined"),
        (Line(Decimal(1)), Box),
        (deque([1]), Any),
        (Right.READ | Right.WRITE, Any),
    ],
)
def test_what_would_change_is_only_returned_by_the_first_call(value, hint):
    stored = dump(value, returning(hint), is_encrypted=False)
    assert stored.value is value
    assert "hunter2" not in stored.text + stored.loss
    with pytest.raises(Unreadable):
        load(stored.text, returning(hint))
    assert load(stored.text, returning(None)) is None


def test_a_secret_is_only_stored_if_its_model_writes_it_out(monkeypatch):
    monkeypatch.setenv("RECEIVER_ENCRYPTION_KEYS", token_urlsafe(32) + "=")
    login = OpenLogin(password="hunter2")
    assert both_calls(login, OpenLogin) == (login, login)
    assert dump(Login(password="hunter2"), print, is_encrypted=True).loss


def test_the_unset_fields_of_a_model_stay_unset_and_keep_their_values():
    patches = {"a": [Patch(), Patch(name="x")]}
    for value in both_calls(patches, dict[str, list[Patch]]):
        assert value == patches
        assert [patch.model_dump(exclude_unset=True) for patch in value["a"]] == [{}, {"name": "x"}]


@pytest.mark.parametrize(
    ("value", "hint"),
    [([Status.PAID, object()], Any), (Box("订" * (VALUE_BYTES // 3)), Box), (Line(Decimal(1)), None)],
    ids=["no JSON", "too large", "declared as None"],
)
def test_what_has_no_stored_form_is_refused(value, hint):
    with pytest.raises(ValueError, match=r"^it "):
        dump(value, returning(hint), is_encrypted=False)


def test_stored_forms_never_change():
    forms = [
        ('["json", "{\\"price\\":\\"1\\",\\"weight\\":0.5}"]', Line, Line(Decimal(1))),
        ('["json", "{\\"7\\":\\"paid\\",\\"total\\":\\"9.90\\"}"]', Any, {"7": "paid", "total": "9.90"}),
        (f'["list",["enum","{__name__}","Status","PAID"]]', Any, [Status.PAID]),
        ('["tuple",["record","Box","{\\"content\\":1}"],["record",null,"{}"]]', tuple[Box, Any], (Box(1), {})),
        ('["unset",{"":["hidden"]},["json","{\\"hidden\\":0}"]]', Marked, Marked()),
    ]
    for text, hint, value in forms:
        assert load(text, returning(hint)) == value


@pytest.mark.parametrize(
    "form", [["enum", "this", "Status", "PAID"], ["enum", "sys", "exit", "PAID"], ["record", "Box", '{"content":1}']]
)
def test_a_receipt_neither_imports_nor_calls_what_it_names(form):
    with pytest.raises(Unreadable):
        load(json.dumps(form), returning(Any))
    assert "this" not in sys.modules


def pairs(values, hint):
    return st.tuples(values, st.just(hint))


PLAIN = st.one_of(st.none(), st.integers(), st.floats(), st.text(), st.binary(), st.decimals(places=2), st.dates())
KEYS = st.one_of(st.integers(), st.text(), st.dates(), st.just(Status.PAID), st.tuples(st.integers()))
LEAVES = st.one_of(
    pairs(PLAIN | st.just(Status.PAID), Any),
    pairs(st.just(Status.PAID), Status),
    pairs(st.builds(Line, st.decimals(allow_nan=False), st.floats()), Line),
    pairs(st.builds(Box, PLAIN | st.lists(PLAIN) | st.tuples(PLAIN) | st.dictionaries(KEYS, PLAIN)), Box),
    pairs(st.builds(Doubling, st.integers()), Doubling),
    pairs(st.builds(Login, password=st.text(max_size=1)), Login),
    pairs(st.builds(Price, cents=st.integers(0, 1000)), Price),
    pairs(st.builds(Patch, name=st.text()), Patch),
)
TYPED_VALUES = st.recursive(
    LEAVES,
    lambda inner: st.one_of(
        inner.map(lambda pair: ([pair[0]], list[pair[1]])),
        st.builds(lambda key, pair: ({key: pair[0]}, dict[Any, pair[1]]), KEYS, inner),
        st.builds(lambda left, right: ((left[0], right[0]), tuple[left[1], right[1]]), inner, inner),
    ),
    max_leaves=5,
)


@settings(derandomize=True, max_examples=150, deadline=None)
@given(TYPED_VALUES)
@pytest.mark.medium
def test_the_first_call_and_a_later_attempt_have_the_functions_own_value_or_there_is_an_error(typed):
    value, function = typed[0], returning(typed[1])
    try:
        stored = dump(value, function, is_encrypted=False)
    except ValueError:
        return
    assert repr(stored.value) == repr(value)
    if stored.loss is None:
        assert repr(load(stored.text, function)) == repr(value)
    else:
        with pytest.raises(Unreadable):
            load(stored.text, function)
