"""Subclasses and stand-ins are written as their plain values, and equal values have equal JSON in every process."""

import datetime as dt
import os
import subprocess
import sys
from collections import UserDict, UserString, deque
from dataclasses import dataclass
from decimal import Decimal
from types import MappingProxyType

import attrs
import freezegun
import pytest
from django.utils.functional import SimpleLazyObject, lazy, lazystr

from orbit.protocol.json.decoding import Decoder
from orbit.sdk.usercode.results import payload_of
from receiver.outbox.request import build_row

pytestmark = pytest.mark.lowest

NOON = dt.datetime(2026, 1, 2, 12, tzinfo=dt.UTC)


def subclass(kind, *arguments):
    return type("Own", (kind,), {})(*arguments), kind(*arguments)


@pytest.mark.parametrize(
    "pair",
    [
        (lazystr("a"), "a"),
        ({lazystr("a"): lazy(lambda: 3, int)()}, {"a": 3}),
        *((SimpleLazyObject(lambda one=one: one), one) for one in ("a", 3, 2.5, True, NOON, {"a": {2, 1}}, [1])),
        (UserString("a"), "a"),
        (UserDict(a=deque([1])), {"a": [1]}),
        (MappingProxyType({"a": 1}), {"a": 1}),
        subclass(Decimal, "1.50"),
        subclass(bytes, b"a"),
        subclass(dt.date, 2026, 1, 2),
        subclass(dt.time, 1, 2, 3, 4),
        subclass(dt.timedelta, 1, 2, 3),
    ],
)
def test_a_stand_in_is_written_as_its_value(pair):
    assert payload_of([pair[0]]) == payload_of([pair[1]])


def test_a_private_field_that_is_not_written_is_not_followed():
    node = attrs.make_class("Node", ["name", "_parent"])("a", None)
    node._parent = node
    assert payload_of(node) == b'{"name":"a"}'


def test_lazy_strings_can_be_options():
    def digest(text):
        options = {"labels": {"a": text("b")}, "concurrency_key": text("c"), "version": text("v2")}
        return build_row(text("h"), None, text("k"), options)["request_sha256"]

    assert digest(lazystr) == digest(str)


def test_frozen_times_are_written_and_read():
    # It reads each attribute of each module, and one of testcontainers asks Docker and leaves the socket open.
    with freezegun.freeze_time(NOON, ignore=["_pytest", "testcontainers"]):

        @dataclass
        class Visit:
            at: dt.datetime
            day: dt.date

        visit = Visit(dt.datetime.now(dt.UTC), dt.datetime.now(dt.UTC).date())
        assert type(visit.at) is not type(NOON)
        assert payload_of(visit) == b'{"at":"2026-01-02T12:00:00Z","day":"2026-01-02"}'
        assert Decoder(Visit).decode(payload_of(visit)) == visit


SETS = """
import dataclasses, msgspec, pydantic
from orbit.sdk.usercode.results import payload_of
words = set("abcdef")
class Frozen(pydantic.BaseModel, frozen=True):
    tags: frozenset[str] = pydantic.Field(alias="Tags")
class Model(pydantic.BaseModel):
    inner: set[Frozen]
class Row(msgspec.Struct, array_like=True, tag=True):
    tags: set
Data = dataclasses.make_dataclass("Data", ["tags"])
nested = {frozenset("ab"), frozenset("cd"), ("e", frozenset("fg")), None, 1}
model = Model(inner={Frozen(Tags=words), Frozen(Tags=set("xyz"))})
print(payload_of([Data({"k": nested}), Row(words), model, pydantic.RootModel[set[str]](words)]))
"""


def test_sets_are_written_alike_in_every_process():
    def written(seed):
        return subprocess.check_output([sys.executable, "-c", SETS], env={**os.environ, "PYTHONHASHSEED": seed})

    assert written("1") == written("2") == written("3")


def test_sets_are_sorted_and_the_keys_of_a_dict_keep_their_order():
    assert payload_of({"z": {16, 8, 1}, "a": 1e-7, 3: None}) == b'{"z":[1,8,16],"a":1e-7,"3":null}'
