from datetime import UTC, datetime, timedelta, timezone
from decimal import Decimal
from functools import wraps

import pytest
from hypothesis import given
from hypothesis import strategies as st

from receiver import once
from receiver.app.once import is_wholly_once
from receiver.receipts.records.receipts import step_of
from receiver.receipts.values import VALUE_BYTES, dump, key_text, load

SCALARS = st.one_of(
    *(st.none(), st.booleans(), st.integers(), st.floats(allow_nan=False), st.text(), st.binary(), st.uuids()),
    *(st.decimals(allow_nan=False), st.datetimes(), st.dates(), st.times(), st.timedeltas()),
    st.sampled_from(["json", "encrypted", "dict"]),
)
VALUES = st.recursive(
    SCALARS,
    lambda inner: st.lists(inner) | st.lists(inner).map(tuple) | st.sets(SCALARS) | st.dictionaries(SCALARS, inner),
    max_leaves=8,
)


@given(VALUES)
@pytest.mark.medium
def test_a_value_comes_back_as_it_was(value):
    stored = dump(value, print, is_encrypted=False).text
    loaded = load(stored, print)
    assert (stored.isascii(), loaded, type(loaded)) == (True, value, type(value))


def test_stored_forms_never_change():
    assert dump({1: (Decimal("9.90"), ["é"])}, print, is_encrypted=False).text == (
        '["dict",1,["tuple",["Decimal","9.90"],["list","\\u00e9"]]]'
    )
    assert step_of("celery 0", key_text(("page", 7))) == "7ba764cc711fc2c4ddea0691fef21817"


def test_a_large_or_endless_value_is_refused():
    endless = []
    endless.append(endless)
    for value in ("x" * VALUE_BYTES, endless):
        with pytest.raises(ValueError, match=r"^it "):
            dump(value, print, is_encrypted=False)


def test_keys_are_equal_after_json_and_otherwise_differ():
    noon = datetime(2026, 1, 1, 12, tzinfo=UTC)
    assert key_text((7, noon)) == key_text(["7", noon.astimezone(timezone(timedelta(hours=8)))])
    different = ["", (), ("",), "a,b", ("a", "b"), (("a",), "b"), '"a","b"', 0]
    assert len({"", *map(key_text, different)}) == len(different) + 1


def test_a_function_that_would_run_after_the_commit_is_refused():
    async def coroutine(): ...

    def generator():
        yield

    for function in (coroutine, generator, "default"):
        with pytest.raises(TypeError):
            once(function)


def test_a_task_with_another_decorator_around_once_is_not_safe_to_repeat():
    whole = once(lambda: None)
    assert is_wholly_once(whole)
    assert not is_wholly_once(wraps(whole)(lambda: print(whole())))


def test_a_whole_task_with_a_key_is_safe_to_repeat():
    assert is_wholly_once(once(lambda: None, key="credit"))
