"""What a relay does with the rows that its poll has found."""

import pytest

from receiver.outbox.activity import STANDBY_S
from receiver.outbox.ways import Chooser, Condition, Role, Way, sent_by_one
from receiver.records.outbox.claims import FEW, Claimed, Due

USUAL = Condition(is_fit=True, most_unclaimed=100, has_own_work=False)


def due(*keys, request=b"{}"):
    blank = Claimed._make([None] * len(Claimed._fields))
    rows = [blank._replace(key=key, request=request, size=2) for key in keys]
    return Due({"": rows} if rows else {}, needs_check=False, has_blocked=False, leader=None, executed=None)


@pytest.mark.parametrize(
    ("role", "found", "changes", "way"),
    [
        (Role.LEADER, due("a", "b"), {}, Way.UNCLAIMED),
        (Role.LEADER, due("a", "b"), {"most_unclaimed": 1}, Way.CLAIM),
        (Role.LEADER, due(*map(str, range(FEW))), {}, Way.CLAIM),
        (Role.LEADER, due("too large for a poll", request=b""), {}, Way.CLAIM),
        (Role.LEADER, due("a"), {"is_fit": False}, Way.PASS_ON_AND_CLAIM),
        (Role.LEADER, due(), {"is_fit": False}, Way.LEAVE),
        (Role.NOBODY_LEADS, due("a"), {}, Way.CLAIM),
        (Role.STANDBY, due("a"), {}, Way.LEAVE),
        (Role.STANDBY, due("a"), {"has_own_work": True}, Way.CLAIM),
    ],
)
def test_only_a_fit_leader_sends_a_few_small_rows_without_a_claim(role, found, changes, way):
    assert Chooser().choose(found, role, USUAL._replace(**changes), now=1) is way


def test_a_relay_that_stands_by_takes_over_once_the_leader_has_left_a_row_for_long():
    chooser = Chooser()
    polls = [(1, due("a")), (1.5, due("a", "b")), (2, due("b")), (2.5, due("b")), (3, due("b", "c"))]
    ways = [chooser.choose(found, Role.STANDBY, USUAL, at * STANDBY_S) for at, found in polls]
    assert ways == [Way.LEAVE] * 4 + [Way.CLAIM]


@pytest.mark.parametrize(
    ("receivers", "queue_ids"),
    [(["own"], {"own", ""}), (["own", "other"], {"own"}), (["own", "own"], set()), ([], set())],
)
def test_rows_that_another_name_or_queue_could_send_need_a_claim(receivers, queue_ids):
    assert sent_by_one(receivers, "own") == queue_ids


def test_rows_for_other_workers_are_handed_over_once_and_not_taken_back_as_own_work():
    chooser, condition = Chooser(), USUAL._replace(can_hand_over=True, has_own_work=True)
    polls = [(Role.LEADER, "a"), (Role.STANDBY, "a"), (Role.LEADER, "a"), (Role.LEADER, "b")]
    ways = [chooser.choose(due(key), role, condition, now=1) for role, key in polls]
    assert ways == [Way.PASS_ON_AND_LEAVE, Way.LEAVE, Way.UNCLAIMED, Way.PASS_ON_AND_LEAVE]


def test_a_busy_leader_does_not_offer_the_lead_with_each_batch():
    chooser, condition = Chooser(), USUAL._replace(is_fit=False)
    ways = [chooser.choose(due("a"), Role.LEADER, condition, at * STANDBY_S) for at in (1, 1.5, 2)]
    assert ways == [Way.PASS_ON_AND_CLAIM, Way.CLAIM, Way.PASS_ON_AND_CLAIM]
