"""Decide what is wrong with Orbit, the worst first, and what to do about it. No I/O."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from orbit.page.problem import Problem
from orbit.page.words import span
from orbit.protocol.http.tasks import DeliveryState, TaskState

if TYPE_CHECKING:
    from collections.abc import Iterator, Sequence

    from orbit.server.records.depths import Depths, QueueDepth, SubscriptionDepth

WAIT_S: Final = 300.0
LATE_S: Final = 60.0
"""The limits of the alerts OrbitTasksWait, OrbitDeliveriesWait, OrbitSweeperLate and OrbitSchedulesStuck."""


def problems(depths: Depths | None, *, stalled: bool) -> list[Problem]:
    """Return the problems. `depths` is None if the database does not answer, and `stalled` if it confirms no COMMIT."""
    if depths is None:
        return [
            Problem(
                title="The database does not answer",
                advice="Until it does, Orbit answers requests with 503, and clients try again. Workers go on with what"
                " they have started. Repair the database; the nodes need no restart.",
                section="OrbitDatabaseDown",
                urgent=True,
            )
        ]
    found = [*_tasks(depths.queues), *_deliveries(depths.subscriptions)]
    if stalled:
        found.append(
            Problem(
                title="The database confirms no COMMIT",
                advice="It waits for a replica, a quorum or disk space. Orbit refuses all changes until this is over."
                " Repair the replication, or free the disk.",
                section="OrbitCommitsStalled",
                urgent=True,
            )
        )
    if depths.overdue_s > LATE_S:
        found.append(
            Problem(
                title=f"For {span(depths.overdue_s)}, no node has ended expired leases",
                advice="Tasks of workers that have died are not given to others. Look for “sweeper” in the logs of the"
                " nodes, and restart a node whose sweeper has stopped.",
                section="OrbitSweeperLate",
                urgent=True,
            )
        )
    if depths.schedules_failing:
        found.append(
            Problem(
                title="A schedule fails"
                if depths.schedules_failing == 1
                else f"{depths.schedules_failing:,} schedules fail",
                advice="Orbit keeps trying, and the others go on. For the reason, open the queue and its schedules.",
                section="OrbitSchedulesStuck",
                urgent=True,
            )
        )
    if depths.schedules_late_s > LATE_S:
        found.append(
            Problem(
                title=f"Schedules are up to {span(depths.schedules_late_s)} late",
                advice="No node has submitted their tasks. Look for “schedule” in the logs of the nodes.",
                section="OrbitSchedulesStuck",
                urgent=True,
            )
        )
    return sorted(found, key=lambda problem: not problem.urgent)


def _tasks(queues: Sequence[QueueDepth]) -> Iterator[Problem]:
    review = [queue for queue in queues if queue.to_review]
    if review:
        count = sum(queue.to_review for queue in review)
        yield Problem(
            title="A task needs a review" if count == 1 else f"{count:,} tasks need a review",
            advice=f"In {_list([queue.name for queue in review])}. Nobody knows whether the work was done, so Orbit"
            " does not repeat it. A person must decide; see docs/recovery.md.",
            section="OrbitTasksNeedReview",
            urgent=True,
            link=f"find?id={review[0].queue_id}&state={TaskState.NEEDS_REVIEW}",
        )
    waiting = [queue for queue in queues if queue.waiting_s > WAIT_S and not queue.paused]
    waiting.sort(key=lambda queue: queue.waiting_s, reverse=True)
    if waiting:
        yield Problem(
            title=f"Tasks wait for up to {span(waiting[0].waiting_s)}",
            advice=f"In {_list([queue.name for queue in waiting])}. Check that workers run which have the handlers"
            " of these tasks, and that no limit of the queue is in the way. If all workers are busy, start more.",
            section="OrbitTasksWait",
            link=f"find?id={waiting[0].queue_id}&state={TaskState.WAITING}",
        )


def _deliveries(subscriptions: Sequence[SubscriptionDepth]) -> Iterator[Problem]:
    expired = [
        subscription
        for subscription in subscriptions
        if subscription.enabled and subscription.deliveries[DeliveryState.EXPIRED]
    ]
    if expired:
        count = sum(subscription.deliveries[DeliveryState.EXPIRED] for subscription in expired)
        yield Problem(
            title="An event was given up" if count == 1 else f"{count:,} events were given up",
            advice=f"For {_list([_name(depth) for depth in expired])}. All attempts are used up. The reason is"
            " in the log of the consumer. Remove it, then grant new attempts.",
            section="OrbitDeliveriesExpired",
            urgent=True,
            link=f"find?id={expired[0].subscription_id}",
        )
    if unattended := [depth for depth in subscriptions if depth.is_unattended]:
        yield Problem(
            title="Results wait, and no receiver takes them",
            advice=f"For {_list([_name(depth) for depth in unattended])}. Start the receiver, or read its log if it"
            " runs. If nobody needs the subscription any more, close it: orbit sub close SUBSCRIPTION_ID",
            section="OrbitDeliveriesWait",
            urgent=True,
            link=f"find?id={unattended[0].subscription_id}",
        )
    late = [depth for depth in subscriptions if depth.enabled and depth.pending_s > WAIT_S and not depth.is_unattended]
    late.sort(key=lambda depth: depth.pending_s, reverse=True)
    if late:
        yield Problem(
            title=f"Events wait for up to {span(late[0].pending_s)}",
            advice=f"For {_list([_name(depth) for depth in late])}. Check that a consumer runs. If it does not keep"
            " up, start another.",
            section="OrbitDeliveriesWait",
            link=f"find?id={late[0].subscription_id}",
        )


def _name(subscription: SubscriptionDepth) -> str:
    receiver, application = subscription.receiver, subscription.application
    return application if receiver is None else f"{receiver} of {application}"


def _list(names: Sequence[str]) -> str:
    """Write the first names, and how many others there are."""
    different = list(dict.fromkeys(names))
    others = len(different) - 2
    return ", ".join(different[:2]) + (f" and {others} more" if others > 0 else "")
