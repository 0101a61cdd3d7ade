"""The handlers of programs/handlers.py store and read today what they did with each release."""

import pytest

from tests.compat.releases import NEWEST, TODAY, changed_copy, for_programs, since

WITH_HANDLERS = since("a9db0ec")

# Here 52492b9 differs from a9db0ec, and holds. The changelog names each kind. These handlers are still
# compared with 52492b9, so nothing can be added here for a change of the working tree.
CONTRADICTED = {
    "a9db0ec": {
        # Expressions convert values as SQLAlchemy does.
        ("Core: datetime with a zone", "rows"),
        ("default and onupdate", "rows"),
        *((f"Core: {name}", "seen") for name in ("datetime with a zone", "bool", "Enum", "UUID")),
        *((f"Core: {name}", "seen") for name in ("JSON", "JSON text", "JSON null")),
        # The driver writes a subclass of int as its `str`.
        *((f"{way}: int and Enum", part) for way in ("string", "Core") for part in ("committed", "rows", "seen")),
        # A handler's SQL has the server's collation.
        ("the collation", "seen"),
    }
}


def differences(before, after):
    """Return what differs, for the handlers that the earlier version could run."""
    return {
        (name, part): f"{old[part]} became {after[name][part]}"
        for name, old in before.items()
        if old["committed"] or old["seen"]
        for part in old
        if old[part] != after[name][part]
    }


@pytest.mark.parametrize("name", for_programs(WITH_HANDLERS))
def test_handlers_store_and_read_the_same(name, tree_of, observe):
    found = differences(observe(tree_of(name), "handlers.py"), observe(TODAY, "handlers.py"))
    excused = CONTRADICTED.get(name, set())
    assert {where: what for where, what in found.items() if where not in excused} == {}
    assert excused <= differences(observe(tree_of(name), "handlers.py"), observe(tree_of(NEWEST), "handlers.py")).keys()


@pytest.mark.parametrize("name", for_programs(WITH_HANDLERS))
def test_a_shape_of_handler_that_stored_its_row_still_does(name, tree_of, observe):
    before, today = (observe(tree, "handlers.py", "shapes") for tree in (tree_of(name), TODAY))
    stored = {shape: rows for shape, rows in before.items() if rows}
    assert {"async", "a wrapper around async"} <= stored.keys()
    assert {shape: today[shape] for shape in stored} == stored


@pytest.mark.long
def test_every_handler_is_compared_with_a_release(tree_of, observe):
    outcomes = [observe(tree_of(name), "handlers.py") for name in WITH_HANDLERS]
    today = observe(TODAY, "handlers.py")
    never = {name for name in today if not any(one[name]["committed"] or one[name]["seen"] for one in outcomes)}
    # These must fail, and do so before they have seen anything.
    assert never == {"an exception", "string: NaN", "Core: NaN", "ORM: NaN", "ORM: int and Enum"}
    assert [today[name] for name in never] == [{"committed": False, "rows": [], "seen": []}] * len(never)


@pytest.mark.long
def test_a_value_that_is_stored_differently_is_found(tree_of, observe, tmp_path):
    changed = changed_copy(tmp_path, ("receiver/core/handler/values.py", "value.astimezone(UTC)", "value"))
    found = differences(observe(tree_of(NEWEST), "handlers.py"), observe(changed, "handlers.py"))
    assert {name for name, _ in found} == {"string: datetime with a zone"}
    assert found["string: datetime with a zone", "rows"] == (
        "['id=1 moment=2026-01-31 04:00:00.250000'] became ['id=1 moment=2026-01-31 12:00:00.250000']"
    )


@pytest.mark.long
def test_the_lost_errno_of_52492b9_is_found(tree_of, observe):
    found = differences(*(observe(tree_of(name), "handlers.py") for name in ("a9db0ec", "52492b9")))
    assert found["errno of a duplicate, as Exception", "seen"] == """["(1062, 'data', '')"] became []"""
