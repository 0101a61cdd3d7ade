"""The counts of a join, against a model that looks at all members each time."""

from hypothesis import given
from hypothesis import strategies as st

from receiver.core.records.join_states import AFTER_PREFIX, CHORD_PREFIX, OPEN_JOIN_STATES, Join
from receiver.flows.decision import next_state, should_update_member, with_updated_counts

REPORTS = st.lists(
    st.tuples(st.integers(0, 3), st.sampled_from(["SUCCEEDED"] * 3 + ["FAILED", "CANCELLED", "PENDING", "MISSING"]))
)


def expected(kind, states):
    ended = all(one not in {"PENDING", "MISSING"} for one in states)
    if set(states) == {"SUCCEEDED"} or (ended and kind == "any end"):
        return "released"
    if ended and kind == "chord":
        return "failed"
    harmless = {"PENDING", "SUCCEEDED"} | ({"FAILED", "CANCELLED"} if kind == "any end" else set())
    return "waiting" if set(states) <= harmless else "held"


@given(st.sampled_from(["after", "any end", "chord"]), st.integers(1, 4), REPORTS)
def test_the_counts_lead_to_the_state_that_the_members_have(kind, size, reports):
    is_chord = kind == "chord"
    join = Join(CHORD_PREFIX if is_chord else AFTER_PREFIX, "key", "", kind == "any end", 1, size, 0, 0, 0, "waiting")
    stored, model = [None if is_chord else "PENDING"] * size, ["PENDING"] * size
    for number, state in reports:
        if join.state not in OPEN_JOIN_STATES:
            break
        if is_chord and state in {"PENDING", "MISSING"}:
            continue  # only checks report these
        member = number % size
        if should_update_member(stored[member], state):
            join, stored[member] = with_updated_counts(join, stored[member], state), state
        join = join._replace(state=next_state(join))
        if model[member] != "SUCCEEDED":
            model[member] = state
        assert (join.state, join.succeeded) == (expected(kind, model), model.count("SUCCEEDED"))


def test_a_chord_without_its_task_or_its_size_is_not_decided():
    join = Join(CHORD_PREFIX, None, "", False, 1, None, 2, 0, 0, "unknown")
    assert next_state(join) == "unknown"
    assert next_state(join._replace(key="key", state="waiting")) == "waiting"


def test_a_join_that_was_ready_is_released_whatever_becomes_of_its_members():
    assert next_state(Join(AFTER_PREFIX, "key", "", True, 1, 1, 0, 0, 1, "ready")) == "released"
