"""Garbage collection of long-running processes."""

from __future__ import annotations

import gc
import weakref
from collections.abc import Iterator

import pytest

from orbit.runtime.garbage import CollectionBySize, collect_less_often


class Knot:
    """An object that only the collector can free."""

    def __init__(self) -> None:
        self.itself = self


@pytest.fixture(autouse=True)
def _as_before() -> Iterator[None]:
    thresholds = gc.get_threshold()
    gc.unfreeze()  # the suite has frozen its own objects, and this test freezes them again
    yield
    gc.set_threshold(*thresholds)


def test_what_was_there_before_is_not_looked_at_again_and_new_garbage_still_goes() -> None:
    collect_less_often()

    assert gc.get_freeze_count() > 10_000
    knot = weakref.ref(Knot())
    kept = [[number] for number in range(10_001)]
    assert knot() is None
    assert len(kept) == 10_001


def test_a_few_large_objects_are_collected_too() -> None:
    collect_less_often()
    collection, knot = CollectionBySize(), weakref.ref(Knot())

    for _ in range(100):
        collection.add(500)
    assert knot() is not None
    for _ in range(100):
        collection.add(175_000)
    assert knot() is None
