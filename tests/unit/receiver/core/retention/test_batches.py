"""The order in which old tasks are deleted, and the size of each transaction."""

from receiver.core.retention.removal import (
    BATCH_BYTES,
    BATCH_SIZE,
    sort_originals_first,
    split_into_batches,
    with_their_retries,
)

RETRY_OF = {"third": "second", "second": "first"}


def test_a_batch_has_a_limited_count():
    batches = split_into_batches((number, 1) for number in range(BATCH_SIZE + 1))
    assert list(map(len, batches)) == [BATCH_SIZE, 1]


def test_a_large_item_is_alone():
    assert list(split_into_batches([("a", 1), ("large", BATCH_BYTES), ("b", 1)])) == [["a"], ["large"], ["b"]]


def test_originals_go_before_their_retries():
    assert sort_originals_first(["third", "other"], RETRY_OF) == ["first", "second", "third", "other"]


def test_retries_stay_with_their_original():
    assert with_their_retries({"first"}, ["first", "second", "third", "other"], RETRY_OF) == {"first", *RETRY_OF}
