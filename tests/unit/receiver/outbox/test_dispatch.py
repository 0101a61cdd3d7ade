"""What a relay does with the rows that its poll has found."""

import pytest

from receiver.outbox.dispatch import Action, DispatchPolicy, RelayStatus, Role, queues_with_one_sender
from receiver.outbox.poll_timer import STANDBY_PAUSE_S
from receiver.outbox.records.claims import POLL_LIMIT, DueTask, PollResult

USUAL = RelayStatus(can_start_task=True, max_unclaimed=100, has_own_work=False)


def due(*keys, request=b"{}"):
    blank = DueTask._make([None] * len(DueTask._fields))
    rows = [blank._replace(key=key, request=request, size=2) for key in keys]
    return PollResult({"": rows} if rows else {}, needs_check=False, has_blocked=False, leader=None, executed=None)


@pytest.mark.parametrize(
    ("role", "found", "changes", "action"),
    [
        (Role.LEADER, due("a", "b"), {}, Action.SEND_UNCLAIMED),
        (Role.LEADER, due("a", "b"), {"max_unclaimed": 1}, Action.CLAIM),
        (Role.LEADER, due(*map(str, range(POLL_LIMIT))), {}, Action.CLAIM),
        (Role.LEADER, due("too large for a poll", request=b""), {}, Action.CLAIM),
        (Role.LEADER, due("a"), {"can_start_task": False}, Action.RESIGN_AND_CLAIM),
        (Role.LEADER, due(), {"can_start_task": False}, Action.SKIP),
        (Role.NO_LEADER, due("a"), {}, Action.CLAIM),
        (Role.STANDBY, due("a"), {}, Action.SKIP),
        (Role.STANDBY, due("a"), {"has_own_work": True}, Action.CLAIM),
    ],
)
def test_only_a_fit_leader_sends_a_few_small_rows_without_a_claim(role, found, changes, action):
    assert DispatchPolicy().choose(found, role, USUAL._replace(**changes), now=1) is action


def test_a_relay_that_stands_by_takes_over_once_the_leader_has_left_a_row_for_long():
    policy = DispatchPolicy()
    polls = [(1, due("a")), (1.5, due("a", "b")), (2, due("b")), (2.5, due("b")), (3, due("b", "c"))]
    actions = [policy.choose(found, Role.STANDBY, USUAL, at * STANDBY_PAUSE_S) for at, found in polls]
    assert actions == [Action.SKIP] * 4 + [Action.CLAIM]


@pytest.mark.parametrize(
    ("receivers", "queue_ids"),
    [(["own"], {"own", ""}), (["own", "other"], {"own"}), (["own", "own"], set()), ([], set())],
)
def test_rows_that_another_name_or_queue_could_send_need_a_claim(receivers, queue_ids):
    assert queues_with_one_sender(receivers, "own") == queue_ids


def test_rows_for_other_workers_are_handed_over_once_and_not_taken_back_as_own_work():
    policy, status = DispatchPolicy(), USUAL._replace(can_hand_over=True, has_own_work=True)
    polls = [(Role.LEADER, "a"), (Role.STANDBY, "a"), (Role.LEADER, "a"), (Role.LEADER, "b")]
    actions = [policy.choose(due(key), role, status, now=1) for role, key in polls]
    assert actions == [Action.RESIGN_AND_SKIP, Action.SKIP, Action.SEND_UNCLAIMED, Action.RESIGN_AND_SKIP]


def test_a_busy_leader_does_not_offer_the_lead_with_each_batch():
    policy, status = DispatchPolicy(), USUAL._replace(can_start_task=False)
    actions = [policy.choose(due("a"), Role.LEADER, status, at * STANDBY_PAUSE_S) for at in (1, 1.5, 2)]
    assert actions == [Action.RESIGN_AND_CLAIM, Action.CLAIM, Action.RESIGN_AND_CLAIM]
