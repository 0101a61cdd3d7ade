"""The digest of `content`."""

import hashlib
from collections import UserString
from datetime import date
from decimal import Decimal
from http import HTTPStatus

import pytest
from django.utils.datastructures import MultiValueDict
from starlette.datastructures import FormData, Headers
from werkzeug.datastructures import CombinedMultiDict, ImmutableMultiDict

from receiver.receipts.content import MAX_DEPTH, differs, digest_of, part_to_store

FORMS = {
    "django": lambda values: MultiValueDict({"a": list(values)}),
    "werkzeug": lambda values: ImmutableMultiDict([("a", value) for value in values]),
    "werkzeug combined": lambda values: CombinedMultiDict([ImmutableMultiDict({"a": value}) for value in values]),
    "starlette": lambda values: FormData([("a", value) for value in values]),
    "starlette headers": lambda values: Headers(raw=[(b"a", value.encode()) for value in values]),
}


def sha256(text):
    return hashlib.sha256(text.encode()).hexdigest()


def nested(depth, content=1, wrap=lambda inner: [inner]):
    for _ in range(depth):
        content = wrap(content)
    return content


@pytest.mark.parametrize("depth", [0, 600, MAX_DEPTH - 2])
def test_the_digest_is_that_of_sorted_json_at_any_depth(depth):
    data = {"é": (None, 1.5, b"\xff", Decimal("1.0")), (1, "x"): {"b", "a"}, HTTPStatus.OK: date(2020, 1, 2), "": {}}
    text = r"""{"":{},"200":"2020-01-02","[1, 'x']":["\"a\"","\"b\""],"\u00e9":[null,1.5,"ff","1.0"]}"""
    assert digest_of(nested(depth, data)) == sha256("[" * depth + text + "]" * depth)


def cycle():
    content = {}
    content["a"] = content["b"] = [content]
    return content


TOO_DEEP = {
    "lists": lambda: nested(MAX_DEPTH + 1),
    "dicts": lambda: nested(MAX_DEPTH + 1, wrap=lambda inner: {"a": inner}),
    "sets": lambda: nested(MAX_DEPTH + 1, wrap=lambda inner: frozenset([inner])),
    "key": lambda: {nested(MAX_DEPTH + 1, wrap=lambda inner: (inner,)): 1},
    "cycle": cycle,
    "endless": lambda: UserString("a"),
}


@pytest.mark.parametrize("kind", TOO_DEEP)
def test_too_deep_content_is_a_value_error(kind):
    with pytest.raises(ValueError, match="1000 levels"):
        digest_of(TOO_DEEP[kind]())


def test_the_content_is_not_changed():
    content = {"a": [b"x", {"b": b"y"}]}
    digest_of(content)
    assert content == {"a": [b"x", {"b": b"y"}]}


@pytest.mark.parametrize("depth", [0, 2])
@pytest.mark.parametrize("kind", FORMS)
def test_each_value_of_a_repeated_field_counts(kind, depth):
    def digest(values):
        return digest_of(nested(depth, FORMS[kind](values)))

    for stored in (digest("123"), part_to_store(digest("123"))):
        copies = ["123", "923", "193", "129", "13", "1", "3"]
        assert [values for values in copies if not differs(stored, digest(values))] == ["123"]


@pytest.mark.parametrize("kind", FORMS)
def test_a_digest_of_0_9_0_matches_its_form(kind):
    stored = sha256('{"a":"1"}' if kind.startswith("werkzeug") else '{"a":"2"}')
    assert not differs(stored, digest_of(FORMS[kind]("12")))
    assert differs(stored, digest_of(FORMS[kind]("21")))


@pytest.mark.parametrize("kind", FORMS)
def test_a_form_without_repeated_fields_equals_its_dict(kind):
    assert digest_of(FORMS[kind]("1")) == sha256('{"a":"1"}')
