"""Rows of old tasks go so that each remaining view has its last event and the right count."""

from __future__ import annotations

from receiver.core.retention.removal import OldEvent, OldView, plan_removal


def event(name: str, task: str = "t", *, applied: bool = True) -> OldEvent:
    return OldEvent(name, task, applied)


def test_the_only_event_goes_with_its_view() -> None:
    assert plan_removal([event("a")], {"t": OldView("a", 1, old=True)}) == (["a"], ["t"], {})


def test_all_events_of_a_task_go_together_when_they_are_all_there() -> None:
    found = plan_removal(
        [event("c"), event("a"), event("b"), event("s", applied=False)], {"t": OldView("c", 3, old=True)}
    )
    assert (sorted(found.events), found.views, found.counts) == (["a", "b", "c", "s"], ["t"], {})


def test_the_last_event_waits_for_the_others() -> None:
    assert plan_removal([event("c"), event("a")], {"t": OldView("c", 3, old=True)}) == (["a"], [], {"t": 2})
    assert plan_removal([event("c")], {"t": OldView("c", 2, old=True)}) == ([], [], {})


def test_a_task_that_has_changed_lately_keeps_everything() -> None:
    view = {"t": OldView("b", 2, old=False)}
    assert plan_removal([event("a"), event("s", applied=False)], view) == ([], [], {})


def test_without_a_view_only_an_event_that_was_never_applied_goes() -> None:
    assert plan_removal([event("a"), event("s", applied=False)], {}) == (["s"], [], {})
