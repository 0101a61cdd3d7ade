"""When each alert begins to fire and what it says, calculated by Prometheus from invented measurements."""

from __future__ import annotations

import subprocess
from typing import TYPE_CHECKING, Any, Final, NamedTuple

import pytest
import yaml

from tests.support.processes.prometheus import ALERTS, program

if TYPE_CHECKING:
    from pathlib import Path

pytestmark = pytest.mark.long

RULES: Final = {
    rule["alert"]: rule for group in yaml.safe_load(ALERTS.read_text())["groups"] for rule in group["rules"]
}

QUEUE: Final = 'queue="shop/production/orders"'
WHERE: Final = 'job="x", instance="10.0.0.1:9"'
AGE: Final = "receiver_event_age_seconds_bucket"

HEALTHY: Final[dict[str, str | None]] = {
    f"up{{{WHERE}}}": "1x120",
    f"receiver_build_info{{{WHERE}}}": "1x120",
    f"orbit_build_info{{{WHERE}}}": "1x120",
    "receiver_connected": "1x120",
    "receiver_outage": "0x120",
    "receiver_oldest_unconfirmed_seconds": "0x20 30 0x99",
    'receiver_events_total{outcome="applied"}': "0+50x120",
    'receiver_events_total{outcome="event_conflict"}': "0x120",
    # A restart, after which counters begin at 0.
    'receiver_events_total{outcome="invalid"}': "3x60 0x60",
    "receiver_last_attempts_total": "1x60 0x60",
    "receiver_missing_events": "0x120",
    "receiver_outbox_oldest_waiting_seconds": "0x20 60 0x99",
    'receiver_outbox_tasks{state="waiting"}': "5x120",
    'receiver_outbox_tasks{state="refused"}': "0x120",
    # A deploy, after which another worker is in charge.
    'receiver_beat_in_charge{worker="old"}': "1x20 0 0 stale",
    'receiver_beat_in_charge{worker="new"}': "_x23 1x97",
    "receiver_handler_mistakes_total": "0x120",
    # A handler fails once, and the next attempt stores the event.
    'receiver_events_total{outcome="handler_failed"}': "0x19 1x100",
    "receiver_quarantined_events": "0x19 1 0x99",
    f'{AGE}{{le="60.0"}}': "0+50x120",
    f'{AGE}{{le="300.0"}}': "0+50x120",
    f'{AGE}{{le="+Inf"}}': "0+50x120",
    "orbit_database_up": "1x120",
    "orbit_commits_stalled": "0x120",
    f"orbit_oldest_waiting_task_seconds{{{QUEUE}}}": "20x120",
    'orbit_oldest_waiting_task_seconds{queue="paused"}': "0+60x120",
    'orbit_queue_paused{queue="paused"}': "1x120",
    f"orbit_queue_paused{{{QUEUE}}}": "0x120",
    f"orbit_oldest_pending_delivery_seconds{{{QUEUE}}}": "20x120",
    f'orbit_deliveries{{{QUEUE}, state="EXPIRED"}}': "0x120",
    f'orbit_deliveries{{{QUEUE}, state="PENDING"}}': "9x120",
    f'orbit_tasks{{{QUEUE}, state="NEEDS_REVIEW"}}': "3x120",
    f"orbit_tasks_to_review{{{QUEUE}}}": "0x120",
    "orbit_overdue_seconds": "1x120",
    "orbit_schedules_failing": "0x20 1 0x99",
    "orbit_schedules_late_seconds": "1x120",
    'orbit_requests_total{status="200"}': "0+50x120",
    'orbit_requests_total{status="503"}': "0+1x120",
}
"""Two hours without trouble, one value for each minute."""


class Failure(NamedTuple):
    """An alert that fires from `minute` on, and its text. `measured` differs from HEALTHY, mostly from minute 31 on.

    None stands for a series that does not exist.
    """

    alert: str
    measured: dict[str, str | None]
    minute: int
    text: str


ORDERS: Final = "shop/production/orders"
FAILURES: Final = (
    Failure(
        "ReceiverDown",
        {f"up{{{WHERE}}}": "1x30 0x60", f"receiver_build_info{{{WHERE}}}": "1x30 _x60"},
        36,
        "The receiver 10.0.0.1:9 does not answer.",
    ),
    Failure("ReceiverDown", {f"receiver_build_info{{{WHERE}}}": None}, 5, "No receiver answers."),
    Failure(
        "OrbitDown",
        {f"up{{{WHERE}}}": "1x30 0x60", f"orbit_build_info{{{WHERE}}}": "1x30 _x60"},
        36,
        "The node 10.0.0.1:9 does not answer.",
    ),
    Failure("OrbitDown", {f"orbit_build_info{{{WHERE}}}": None}, 5, "No node of Orbit answers."),
    Failure(
        "ReceiverNotConnected",
        {"receiver_connected": "1x30 0x60"},
        36,
        "A receiver has had no session with Orbit for 5 minutes.",
    ),
    Failure(
        "ReceiverCannotStore",
        {"receiver_outage": "0x30 1x60"},
        33,
        "A receiver cannot store events, because of its database or its handler.",
    ),
    Failure(
        "ReceiverCommitsUnconfirmed",
        {"receiver_oldest_unconfirmed_seconds": "0x30 0+60x60"},
        37,
        "For 5 minutes it has been unknown whether an event is stored.",
    ),
    Failure(
        "ReceiverRefusesEvents",
        {'receiver_events_total{outcome="event_conflict"}': "0x30 1x60"},
        31,
        "Events cannot be stored: event_conflict.",
    ),
    Failure(
        "ReceiverRefusesEvents",
        {'receiver_events_total{outcome="handler_failed"}': "0x30 5x60", "receiver_quarantined_events": "0x30 1x60"},
        33,
        "Events cannot be stored: handler_failed.",
    ),
    Failure(
        "ReceiverEventsMissing",
        {"receiver_missing_events": "0x30 3x60"},
        32,
        "Acknowledged events are missing. `receiver status` says how to bring them back.",
    ),
    Failure(
        "ReceiverOutboxWaits",
        {"receiver_outbox_oldest_waiting_seconds": "0x30 0+60x60"},
        37,
        "Committed tasks have not reached Orbit for 5 minutes.",
    ),
    Failure(
        "ReceiverOutboxRefused",
        {'receiver_outbox_tasks{state="refused"}': "0x30 2x60"},
        31,
        "Tasks in the outbox wait for a person: 2.",
    ),
    Failure(
        "ReceiverOutboxRefused",
        {'receiver_outbox_tasks{state="refused"}': "0x90", "receiver_outbox_changed_tasks": "0x30 3x60"},
        31,
        "Tasks in the outbox wait for a person: 3.",
    ),
    Failure(
        "ReceiverFlowHeld",
        {'receiver_flows{state="held"}': "0x30 2x60"},
        46,
        "Tasks that wait for others cannot go on without a person: 2.",
    ),
    Failure(
        "ReceiverBeatDown",
        {'receiver_beat_in_charge{worker="new"}': "_x23 1x7 0x60"},
        36,
        "Celery's scheduler has not worked for 5 minutes, so no periodic task is sent.",
    ),
    Failure(
        "ReceiverQuarantineOpen",
        {"receiver_quarantined_events": "0x30 3x60"},
        61,
        "Refused events wait for a person: 3.",
    ),
    Failure(
        "ReceiverHandlerMistake",
        {"receiver_handler_mistakes_total": "0x30 1x60"},
        31,
        "Your handler writes outside its transaction, so rows can be doubled or lost.",
    ),
    Failure(
        "ReceiverGivesUpEvents",
        {"receiver_last_attempts_total": "0x30 1x60"},
        31,
        "Events were not stored in their last attempt.",
    ),
    Failure(
        "ReceiverBehind",
        {f'{AGE}{{le="60.0"}}': "0+50x30 1500x60"},
        # In half of the range, more than a tenth of the events is late. Then it takes ten minutes.
        42,
        "A tenth of the events is stored more than a minute after the change of the task.",
    ),
    Failure(
        "OrbitDatabaseDown",
        {"orbit_database_up": "1x30 0x60"},
        32,
        "The database of Orbit does not answer, or too slowly.",
    ),
    Failure(
        "OrbitCommitsStalled",
        {"orbit_commits_stalled": "0x30 1x60"},
        32,
        "The database of Orbit confirms no COMMIT, so nothing can be changed.",
    ),
    Failure(
        "OrbitTasksWait",
        {f"orbit_oldest_waiting_task_seconds{{{QUEUE}}}": "0x30 0+60x60"},
        42,
        f"A task in {ORDERS} has been waiting for a worker for more than 5 minutes.",
    ),
    Failure(
        "OrbitDeliveriesWait",
        {f"orbit_oldest_pending_delivery_seconds{{{QUEUE}}}": "0x30 0+60x60"},
        42,
        f"No receiver has taken an event of {ORDERS} for more than 5 minutes.",
    ),
    Failure(
        "OrbitDeliveriesExpired",
        {f'orbit_deliveries{{{QUEUE}, state="EXPIRED"}}': "0x30 2x60"},
        31,
        f"Deliveries of {ORDERS} have no attempts left.",
    ),
    Failure(
        "OrbitTasksNeedReview",
        {f"orbit_tasks_to_review{{{QUEUE}}}": "0x30 1x60"},
        31,
        f"Tasks of {ORDERS} need a decision by a person.",
    ),
    Failure(
        "OrbitSweeperLate",
        {"orbit_overdue_seconds": "0x30 0+60x60"},
        35,
        "Expired leases are not ended, so their tasks and events are stuck.",
    ),
    Failure("OrbitSchedulesStuck", {"orbit_schedules_failing": "0x30 1x60"}, 33, "A schedule does not make its tasks."),
    Failure(
        "OrbitSchedulesStuck",
        {"orbit_schedules_late_seconds": "0x30 0+60x60"},
        35,
        "A schedule does not make its tasks.",
    ),
    Failure(
        "OrbitErrors",
        {'orbit_requests_total{status="503"}': "0x30 50+50x60"},
        36,
        "More than 5 % of the requests to Orbit fail.",
    ),
)


def checked(folder: Path, measured: dict[str, str | None], *expected: dict[str, Any]) -> None:
    """Let Prometheus check which alerts fire at which minute."""
    (folder / "test.yml").write_text(
        yaml.safe_dump(
            {
                "rule_files": [str(ALERTS)],
                "tests": [
                    {
                        "interval": "1m",
                        "input_series": [
                            {"series": series, "values": values}
                            for series, values in measured.items()
                            if values is not None
                        ],
                        "alert_rule_test": list(expected),
                    }
                ],
            }
        )
    )
    done = subprocess.run(
        [program("promtool"), "test", "rules", "test.yml"], cwd=folder, capture_output=True, text=True, check=False
    )
    assert done.returncode == 0, done.stdout + done.stderr


def test_without_trouble_no_alert_ever_fires(tmp_path: Path) -> None:
    checked(
        tmp_path,
        HEALTHY,
        *({"eval_time": f"{minute}m", "alertname": alert} for alert in RULES for minute in range(0, 120, 2)),
    )


@pytest.mark.parametrize("failure", FAILURES, ids=lambda one: f"{one.alert}-{one.minute}")
def test_an_alert_fires_from_this_minute_on(tmp_path: Path, failure: Failure) -> None:
    rule = RULES[failure.alert]
    labels = dict(rule["labels"])
    if "10.0.0.1" in failure.text:
        labels |= {"job": "x", "instance": "10.0.0.1:9"}
    if ORDERS in failure.text:
        labels["queue"] = ORDERS
    if failure.alert == "ReceiverRefusesEvents":
        labels["outcome"] = failure.text.rpartition(" ")[2].rstrip(".")
    fires = [{"exp_labels": labels, "exp_annotations": rule["annotations"] | {"summary": failure.text}}]
    checked(
        tmp_path,
        HEALTHY | failure.measured,
        {"eval_time": f"{failure.minute - 1}m", "alertname": failure.alert},
        {"eval_time": f"{failure.minute}m", "alertname": failure.alert, "exp_alerts": fires},
    )


def test_every_alert_has_a_failure() -> None:
    assert {failure.alert for failure in FAILURES} == RULES.keys()
