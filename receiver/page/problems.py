"""Decide what is wrong with a receiver, the worst first, and what to do about it. No I/O."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from orbit.page.problem import Problem
from orbit.page.words import span

if TYPE_CHECKING:
    from collections.abc import Iterator, Mapping

    from receiver.backlog import Backlog
    from receiver.tally import Tally

DOUBT_S: Final = 60.0
BEHIND_S: Final = 300.0
"""The limits of the alerts ReceiverCommitsUnconfirmed and ReceiverBehind."""

_REPAIR: Final = "Repair the function in RECEIVER_HANDLER. If you change its code, restart the receiver."


def causes(checks: Mapping[str, str | None]) -> dict[str, str]:
    """Return the checks of /readyz that have failed, without those that only follow from another one.

    If the database does not answer, it is clear that no events can be stored. This would look like a second problem.
    """
    failed = {name: problem for name, problem in checks.items() if problem is not None}
    if "database" in failed:
        failed.pop("outage", None)
    return failed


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
    """Return the problems.

    `checks` are those of /readyz. `database` is why the database does not answer, if so. `quarantined` is how many
    events wait in the quarantine, or None if there is none. With `only_failed`, they are there because of the handler.
    """
    failed = len(tally.failed)
    refused = len(tally.refused) - failed if quarantined is None else quarantined
    if only_failed and quarantined:
        failed, refused = max(failed, quarantined), 0
    found = [
        *_now(checks, database),
        *_events(tally, failed, refused, kept=quarantined is not None, every=checks["handler"] is not None),
    ]
    if missing:
        found.append(
            Problem(
                title=f"Acknowledged events are missing: at least {missing:,}",
                advice="The database went back to an earlier state. Make sure that your handler's tables went back too,"
                " because it is called again. Then run:",
                command="receiver replay --missing",
                section="ReceiverEventsMissing",
                urgent=True,
            )
        )
    if isinstance(backlog, str):
        if checks["orbit"] is None:
            found.append(
                Problem(
                    title="Orbit does not say what is waiting",
                    advice=f"{_sentence(backlog)} So this page does not know how many events wait.",
                )
            )
    else:
        found += _waiting(backlog, subscription_id)
    return sorted(found, key=lambda one: not one.urgent)


def _now(checks: Mapping[str, str | None], database: str | None) -> Iterator[Problem]:
    failed = causes({**checks, "database": database or checks["database"]})
    if "database" in failed:
        yield Problem(
            title="The database does not answer",
            advice=f"{_sentence(failed['database'])} Repair the database. Then the receiver continues by itself, within"
            " 30 s. Until then Orbit keeps the events.",
            section="ReceiverCannotStore",
            urgent=True,
        )
    if "outage" in failed:
        yield Problem(
            title="Events cannot be stored",
            advice="The database can be read, but refuses the events, or confirms no COMMIT. The receiver's log has the"
            " reason. It takes no events, and tests every 1 to 30 s if it can go on.",
            section="ReceiverCannotStore",
            urgent=True,
        )
    if "handler" in failed:
        yield Problem(
            title="Your handler fails for every event",
            advice=f"{_sentence(failed['handler'])} {_REPAIR} Until then Orbit keeps the events, and their"
            " attempts are saved.",
            section="ReceiverRefusesEvents",
            urgent=True,
            link="#refused",
        )
    if "orbit" in failed:
        yield Problem(
            title="There is no connection to Orbit",
            advice="The receiver tries again by itself. The lines with “reconnecting” in its log have the reason. Check"
            " that Orbit runs, and the proxy in front of it. No event is lost: Orbit keeps them.",
            section="ReceiverNotConnected",
            urgent=True,
        )
    if "draining" in failed:
        yield Problem(
            title="The receiver is stopping",
            advice="It got a signal and finishes its running transactions. If nobody knows why, find out who sent it.",
        )


def _events(tally: Tally, failed: int, refused: int, *, kept: bool, every: bool) -> Iterator[Problem]:
    """Yield what is wrong with single events. With `every`, it is already said that the handler fails."""
    if failed and not every:
        yield Problem(
            title="Your handler fails for an event" if failed == 1 else f"Your handler fails for {failed} events",
            advice="They are not stored, and Orbit sends them again until their attempts are used up. The list has the"
            f" line. {_REPAIR}",
            section="ReceiverRefusesEvents",
            urgent=True,
            link="#refused",
        )
    if refused and kept:
        yield Problem(
            title="A refused event waits for a person"
            if refused == 1
            else f"{refused:,} refused events wait for a person",
            advice="They conflict with stored events, are not valid, or your handler fails for them. Decide"
            " about each. The list has the reasons.",
            command="receiver quarantine list",
            section="ReceiverQuarantineOpen",
            urgent=True,
            link="#refused",
        )
    elif refused:
        yield Problem(
            title="An event was refused" if refused == 1 else f"{refused} events were refused",
            advice="They are not stored, and Orbit sends them again until their attempts are used up. Remove the"
            " reason, which is in the list.",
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


def _waiting(backlog: Backlog, subscription_id: str) -> Iterator[Problem]:
    if expired := backlog.expired:
        full = expired >= backlog.window
        yield Problem(
            title="Orbit has given up an event" if expired == 1 else f"Orbit has given up {expired} events",
            advice="They were not stored in any of their attempts."
            + (" No other events are sent, because these take all places." if full else "")
            + " Remove the reason, then give them new attempts. This needs a credential with the permission"
            " events:manage:",
            command=f"orbit sub grant-expired {subscription_id} --attempts 5",
            section="OrbitDeliveriesExpired",
            urgent=True,
        )
    if not backlog.enabled:
        yield Problem(
            title="The subscription is paused",
            advice="Orbit sends no events, but keeps them. To continue:",
            command=f"orbit sub resume {subscription_id}",
            section="OrbitDeliveriesWait",
        )
    elif backlog.behind_s > BEHIND_S:
        yield Problem(
            title=f"The oldest waiting event is {span(backlog.behind_s)} old",
            advice="If the receiver stores events all the time, it is too slow. Start another one with the same"
            " settings.",
            section="ReceiverBehind",
        )


def _sentence(reason: str) -> str:
    return f"{reason[:1].upper()}{reason[1:].rstrip('.')}."
