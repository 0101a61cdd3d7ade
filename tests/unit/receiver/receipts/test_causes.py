"""A review by `once` gets the same advice on the dashboard as in the worker's log."""

import pytest

from receiver.core.observe.causes import explain_cause
from receiver.receipts.changed_keys import REVIEW_MESSAGE, advice_for_separate_work


@pytest.mark.parametrize(
    ("place", "function", "committed", "remedy"),
    [
        ("book after save, both without key=,", "book", "save", advice_for_separate_work("shop:save")),
        ("book with a new key=,", "book", "a function without a key", advice_for_separate_work("shop:that function")),
        ("book without key=, after save with one,", "book", "save with a key", "give book a key="),
        (
            "the whole task without key=, after save with one,",
            "the whole task",
            "save with a key",
            "give the whole task a key=",
        ),
    ],
)
def test_a_review_has_the_advice_of_the_log(place, function, committed, remedy):
    logged = REVIEW_MESSAGE % (function, committed, remedy)
    assert explain_cause(f"AmbiguousCall at {place} shop.py:7") == (
        f"An earlier attempt has committed {committed}, which may be the same work, so {function} has not run."
        f"{logged.partition('needs a review.')[2]}."
    )


def test_nobody_is_told_to_call_the_whole_task():
    advice = explain_cause("AmbiguousCall at book after the whole task, both without key=, shop.py:7")
    assert advice.startswith("An earlier attempt has committed the whole task,")
    assert advice.endswith("deploy the earlier code, and retry.")
