"""What the operator's page calls a problem."""

from __future__ import annotations

from orbit.protocol.http.tasks import DeliveryState, TaskState
from orbit.server.records.depths import Depths, QueueDepth, SubscriptionDepth
from orbit.server.web.pages.problems import problems
from tests.support.checkout import ROOT

QUEUE = QueueDepth("1" * 32, "default/production/orders", False, 0.0, dict.fromkeys(TaskState, 0))
SUBSCRIPTION = SubscriptionDepth(
    "2" * 32, QUEUE.queue_id, QUEUE.name, "shop", True, 0.0, dict.fromkeys(DeliveryState, 0)
)


def test_there_are_none_while_everything_works() -> None:
    assert problems(Depths([QUEUE], [SUBSCRIPTION], 0.5), stalled=False) == []


def test_each_has_a_section_in_the_runbook_and_urgent_ones_come_first() -> None:
    late = [
        QUEUE._replace(name=f"queue {number}", waiting_s=1000.0, tasks=dict.fromkeys(TaskState, 3), to_review=2)
        for number in range(4)
    ]
    expired = SUBSCRIPTION._replace(pending_s=1000.0, deliveries=dict.fromkeys(DeliveryState, 1))
    found = problems(Depths(late, [expired], 100.0, schedules_failing=2, schedules_late_s=100.0), stalled=True)
    assert [one.urgent for one in found] == [True] * 6 + [False] * 2
    assert found[0].title == "8 tasks need a review"
    assert found[0].advice.startswith("In queue 0, queue 1 and 2 more. ")
    page = (ROOT / "docs/operations.md").read_text()
    for one in [*found, *problems(None, stalled=True)]:
        assert f"\n### {one.section}\n" in page


def test_what_an_operator_has_paused_may_wait() -> None:
    queue = QUEUE._replace(paused=True, waiting_s=1000.0)
    paused = SUBSCRIPTION._replace(enabled=False, pending_s=1000.0, deliveries=dict.fromkeys(DeliveryState, 1))
    assert problems(Depths([queue], [paused], 0.0), stalled=False) == []
