"""What is wrong with a receiver, and what to do about it: for `status`, `doctor` and the page. No I/O."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from orbit.page.problem import Problem
from orbit.page.words import span
from receiver.observe.backlog import AGAIN

if TYPE_CHECKING:
    from collections.abc import Iterator, Mapping

    from receiver.observe.backlog import Backlog
    from receiver.observe.tally import Tally

DOUBT_S: Final = 60.0
BEHIND_S: Final = 300.0
"""A page judges one moment, so its limits differ from those of the alerts, which watch for minutes."""

_REPAIR: Final = "Repair the function in RECEIVER_HANDLER. If you change its code, restart the receiver."
_SENT_AGAIN: Final = "Such an event is not stored, and Orbit sends it again until its attempts are used up."

NO_QUARANTINE: Final = Problem(
    source="database",
    title="There is no quarantine, so refused events are only logged",
    advice="To create it, run:",
    command="receiver migrate",
)


def problems(
    checks: Mapping[str, str | None],
    database: str | None,
    backlog: Backlog | str,
    tally: Tally,
    subscription_id: str,
    *,
    quarantined: int | None = None,
    only_failed: bool = False,
    missing: int | None = None,
) -> list[Problem]:
    """Return the problems, the worst first. One cause is one problem.

    `checks` are those of /readyz. `database` is why the database does not answer, if so. `quarantined` is how many
    events wait in the quarantine, or None if there is none. With `only_failed`, they are there because of the handler.
    """
    failed = len(tally.failed)
    refused = len(tally.refused) - failed if quarantined is None else quarantined
    if only_failed and quarantined:
        failed, refused = max(failed, quarantined), 0
    found = [
        *_now(checks, database),
        *_events(tally, failed, refused, kept=quarantined is not None, every=checks.get("handler") is not None),
    ]
    if missing:
        found.append(
            Problem(
                source="database",
                title=f"Acknowledged events are missing: at least {missing:,}",
                advice="The database went back to an earlier state. Make sure that your handler's tables went back too,"
                " because it is called again. Then run:",
                command="receiver replay --missing",
                section="ReceiverEventsMissing",
                urgent=True,
            )
        )
    if isinstance(backlog, str):
        if checks.get("orbit") is None:
            found.append(
                Problem(
                    source="Orbit",
                    title="Orbit does not say what is waiting",
                    advice=f"{_sentence(backlog)} So it is not known how many events wait.",
                )
            )
    else:
        found += _waiting(backlog, subscription_id, quarantined or failed + refused)
    return sorted(found, key=lambda one: not one.urgent)


def _now(checks: Mapping[str, str | None], database: str | None) -> Iterator[Problem]:
    failed = {name: text for name, text in checks.items() if text} | ({"database": database} if database else {})
    if "database" in failed:
        yield Problem(
            source="database",
            title="The database does not answer",
            advice=f"{_sentence(failed['database'])} Repair the database. Then the receiver continues by itself, within"
            " 30 s. Until then Orbit keeps the events.",
            section="ReceiverCannotStore",
            urgent=True,
        )
    elif "outage" in failed:
        yield Problem(
            source="receiver: outage",
            title="Events cannot be stored",
            advice="The database can be read, but refuses the events, or confirms no COMMIT. The receiver's log has the"
            " reason. It takes no events, and tests every 1 to 30 s if it can go on.",
            section="ReceiverCannotStore",
            urgent=True,
        )
    if "handler" in failed:
        yield Problem(
            source="receiver: handler",
            title="Your handler fails for every event",
            advice=f"{_sentence(failed['handler'])} {_REPAIR} Until then Orbit keeps the events, and their"
            " attempts are saved.",
            section="ReceiverRefusesEvents",
            urgent=True,
            link="#refused",
        )
    if "orbit" in failed:
        yield Problem(
            source="receiver: orbit",
            title="There is no connection to Orbit",
            advice="The receiver tries again by itself. The lines with “reconnecting” in its log have the reason. Check"
            " that Orbit runs, and the proxy in front of it. No event is lost: Orbit keeps them.",
            section="ReceiverNotConnected",
            urgent=True,
        )
    if "draining" in failed:
        yield Problem(
            source="receiver: draining",
            title="The receiver is stopping",
            advice="It got a signal and finishes its running transactions. If nobody knows why, find out who sent it.",
        )


def _events(tally: Tally, failed: int, refused: int, *, kept: bool, every: bool) -> Iterator[Problem]:
    """Yield what is wrong with single events. With `every`, it is already said that the handler fails."""
    if failed and not every:
        yield Problem(
            title="Your handler fails for an event" if failed == 1 else f"Your handler fails for {failed} events",
            advice=f"{_SENT_AGAIN} The list has the line. {_REPAIR}",
            section="ReceiverRefusesEvents",
            urgent=True,
            link="#refused",
        )
    if refused and kept:
        yield Problem(
            source="database",
            title="A refused event waits for a person"
            if refused == 1
            else f"{refused:,} refused events wait for a person",
            advice="Such an event conflicts with a stored one, is not valid, or makes your handler fail. Decide"
            " what to do with it. The list has the reason:",
            command="receiver quarantine list",
            section="ReceiverQuarantineOpen",
            urgent=True,
            link="#refused",
        )
    elif refused:
        yield Problem(
            title="An event was refused" if refused == 1 else f"{refused} events were refused",
            advice=f"{_SENT_AGAIN} Remove the reason, which is in the list.",
            section="ReceiverRefusesEvents",
            urgent=True,
            link="#refused",
        )
    if tally.oldest_doubt_s > DOUBT_S:
        yield Problem(
            title=f"For {span(tally.oldest_doubt_s)}, it is not known whether an event is stored",
            advice="A COMMIT got no answer, and the event has not come again since. Do not change any rows: the next"
            " delivery finds out.",
            section="ReceiverCommitsUnconfirmed",
        )


def _waiting(backlog: Backlog, subscription_id: str, refused: int) -> Iterator[Problem]:
    if refused >= backlog.window > backlog.expired:
        yield Problem(
            source="Orbit",
            title=f"Refused events can fill the subscription's window of {backlog.window}",
            advice="Then no other events are sent until some of them are stored.",
        )
    if len(backlog.again) > refused:
        yield Problem(
            source="Orbit",
            title=f"An event was sent at least {AGAIN} times and is not acknowledged"
            if len(backlog.again) == 1
            else f"{len(backlog.again)} events were sent at least {AGAIN} times and are not acknowledged",
            advice=f"The receiver's log has the reasons, for example for event {backlog.again[0]}.",
        )
    if expired := backlog.expired:
        full = expired >= backlog.window
        yield Problem(
            source="Orbit",
            title="Orbit has given up an event" if expired == 1 else f"Orbit has given up {expired} events",
            advice="Such an event was not stored in any of its attempts."
            + (" No other events are sent, because expired deliveries take all places." if full else "")
            + " Remove the reason, then grant new attempts. This needs a credential with the permission"
            " events:manage:",
            command=f"orbit sub grant-expired {subscription_id} --attempts 5",
            section="OrbitDeliveriesExpired",
            urgent=True,
        )
    if not backlog.enabled:
        yield Problem(
            source="Orbit",
            title="The subscription is paused",
            advice="Orbit sends no events, but keeps them. To continue:",
            command=f"orbit sub resume {subscription_id}",
            section="OrbitDeliveriesWait",
        )
    elif backlog.behind_s > BEHIND_S:
        yield Problem(
            source="Orbit",
            title=f"The oldest waiting event is {span(backlog.behind_s)} old",
            advice="If the receiver stores events all the time, it is too slow. Start another one with the same"
            " settings.",
            section="ReceiverBehind",
        )


def _sentence(reason: str) -> str:
    return f"{reason[:1].upper()}{reason[1:].rstrip('.')}."
