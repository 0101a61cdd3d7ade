"""The handlers of programs/handlers.py store and read today what they did with the newest release."""

import pytest

from tests.compat.releases import TODAY, changed_copy


def differences(before, after):
    """Return what differs, for the handlers that the earlier version could run."""
    return {
        (name, part): f"{old[part]} became {after[name][part]}"
        for name, old in before.items()
        if old["committed"] or old["seen"]
        for part in old
        if old[part] != after[name][part]
    }


def test_handlers_store_and_read_the_same(release, observe):
    assert differences(observe(release, "handlers.py"), observe(TODAY, "handlers.py")) == {}


def test_a_shape_of_handler_that_stored_its_row_still_does(release, observe):
    before, today = (observe(tree, "handlers.py", "shapes") for tree in (release, TODAY))
    stored = {shape: rows for shape, rows in before.items() if rows}
    assert {"async", "a wrapper around async"} <= stored.keys()
    assert {shape: today[shape] for shape in stored} == stored


@pytest.mark.long
def test_every_handler_is_compared_with_the_release(release, observe):
    before, today = observe(release, "handlers.py"), observe(TODAY, "handlers.py")
    never = {name for name in today if not (before[name]["committed"] or before[name]["seen"])}
    # These must fail, and do so before they have seen anything.
    assert never == {
        "an exception",
        *(f"{way}: {value}" for way in ("string", "Core", "ORM") for value in ("NaN", "int and Enum")),
    }
    assert [today[name] for name in never] == [{"committed": False, "rows": [], "seen": []}] * len(never)


@pytest.mark.long
def test_a_value_that_is_stored_differently_is_found(release, observe, tmp_path):
    changed = changed_copy(tmp_path, ("receiver/core/handler/sql/values.py", "value.astimezone(UTC)", "value"))
    found = differences(observe(release, "handlers.py"), observe(changed, "handlers.py"))
    assert {name for name, _ in found} == {"string: datetime with a zone"}
    assert found["string: datetime with a zone", "rows"] == (
        "['id=1 moment=2026-01-31 04:00:00.250000'] became ['id=1 moment=2026-01-31 12:00:00.250000']"
    )
