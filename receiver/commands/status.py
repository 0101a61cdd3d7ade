"""`receiver status`: whether everything works, on one screen."""

from __future__ import annotations

import asyncio
import json
from datetime import UTC, datetime, timedelta
from http.client import HTTPConnection, HTTPException
from typing import TYPE_CHECKING, Any, Final

import click
import msgspec
from prometheus_client.parser import text_string_to_metric_families

from orbit.mysql.errors import DatabaseError
from orbit.mysql.lane import Lane
from orbit.protocol.json.values import format_time
from orbit.runtime.logs import configure_logging
from orbit.sdk import OrbitClient, OrbitError
from orbit.terminal.examples import examples
from orbit.terminal.options import AddressOption
from orbit.terminal.printer import Printer, json_option
from receiver.backlog import AGAIN, read_backlog
from receiver.commands.looking import looking
from receiver.commands.run import FAILURE, read_settings, run, say, sentence
from receiver.consume import scope
from receiver.inbox.look import TooLarge
from receiver.inbox.outcome import Outcome
from receiver.loss.check import LossCheck, NodeTooOld
from receiver.page.problems import causes
from receiver.quarantine.rows import Quarantine
from receiver.settings import load_consume
from receiver.startup import MIGRATE, look_at_quarantine

if TYPE_CHECKING:
    from collections.abc import Coroutine

    from orbit.runtime.monitor import Address
    from receiver.settings import ConsumeSettings

ANSWER_S: Final = 5.0
COMPARE_S: Final = 60.0
DAY: Final = timedelta(days=1)
CHECKS: Final = "checks"


class NotAReceiver(Exception):
    """Something else answers at the address of the receiver."""


@click.command(epilog=examples("receiver status --http 127.0.0.1:9464"))
@click.option(
    "--http",
    type=AddressOption(),
    envvar="RECEIVER_HTTP",
    show_envvar=True,
    help="The address that a running `receiver consume` was given with the same option. Without it, none is asked.",
)
@json_option
def status(*, http: Address | None, as_json: bool) -> None:
    """Show whether everything works.

    This asks the database, Orbit, and with --http a running receiver. `behind_s` is the age of the oldest delivery that
    is not acknowledged. `stored_last_24_h` are the events of all instances. With many rows, it needs the index by time.

    The exit code is 0 if there are no problems, and 1 otherwise. Numbers of deliveries end at 200. Numbers of rows are
    estimates of MySQL: they differ from the real ones in both directions, also if nothing is missing.
    """
    configure_logging("WARNING")
    settings = read_settings(load_consume)
    found = run(collect(settings, http))
    problems = found["problems"]
    if not as_json:
        for name in ("events_last_15_min", "events_since_start"):
            if events := found.get(name):
                found[name] = ", ".join(f"{number} {what}" for what, number in events.items())
        found["problems"] = len(problems)
    Printer(as_json)(msgspec.Raw(msgspec.json.encode(found)))
    if not as_json:
        for problem in problems:
            say(f"problem: {problem}")
    if problems:
        raise SystemExit(FAILURE)


async def collect(settings: ConsumeSettings, http: Address | None) -> dict[str, Any]:
    """Ask the running instance, the database and the platform. What does not answer becomes one of the `problems`."""
    problems: list[str] = []
    asked = {"database": _database(settings, problems), "Orbit": _platform(settings, problems)}
    if http is not None:
        asked = {"receiver": ask_instance(http)} | asked
    answers = await asyncio.gather(*(answered(name, asking, problems) for name, asking in asked.items()))
    found: dict[str, Any] = {"problems": problems}
    for answer in answers:
        found |= answer
    if (window := found.pop("window", None)) and (found.get("quarantined") or 0) >= window:
        problems.append(
            f"Orbit: refused events can fill the subscription's window of {window}; then no other events are sent until"
            " some of them are stored"
        )
    silent = {name.lower() for name, answer in zip(asked, answers, strict=True) if not answer}
    if silent.isdisjoint({"database", "orbit"}):
        found |= await answered("missing events", _missing(settings, problems), problems)
    problems[:0] = of_instance(found.pop(CHECKS, {}), silent)
    return found


def of_instance(checks: dict[str, str | None], silent: set[str]) -> list[str]:
    """Return the problems of the running instance, without those that are already known because a side is `silent`."""
    known = dict.fromkeys(silent & checks.keys(), "no answer")
    return [f"receiver: {name}: {problem}" for name, problem in causes(checks | known).items() if name not in known]


async def answered(name: str, asking: Coroutine[Any, Any, dict[str, Any]], problems: list[str]) -> dict[str, Any]:
    """Return the answer. If there is none, add a problem and return nothing."""
    try:
        return await asking
    except (DatabaseError, OrbitError) as error:
        problems.append(f"{name}: {sentence(error)}")
    except NotAReceiver as error:
        problems.append(f"{name}: {error}")
    except (OSError, HTTPException) as error:
        problems.append(f"{name}: no answer ({type(error).__name__})")
    return {}


async def ask_instance(http: Address) -> dict[str, Any]:
    """Ask a running receiver. The answer also has its CHECKS. Raises NotAReceiver, OSError and HTTPException."""
    ready, page = [await asyncio.to_thread(_get, http, path) for path in ("/readyz", "/metrics")]
    try:
        return _read_instance(ready, page)
    except (ValueError, KeyError):
        raise NotAReceiver(f"{http} is not the address of a receiver") from None


def _read_instance(ready: bytes, page: bytes) -> dict[str, Any]:
    health = json.loads(ready)
    samples = {
        (sample.name, *sample.labels.values()): sample.value
        for family in text_string_to_metric_families(page.decode())
        for sample in family.samples
    }
    applied_at = samples["receiver_last_applied_timestamp_seconds",]
    events = {outcome.value: int(samples["receiver_events_total", outcome.value]) for outcome in Outcome}
    return {
        CHECKS: {name: None if problem == "ok" else problem for name, problem in health["checks"].items()},
        "receiver": health["status"],
        "last_applied_at": format_time(datetime.fromtimestamp(applied_at, UTC)) if applied_at else None,
        "unconfirmed_now": int(samples["receiver_unconfirmed_events",]),
        "events_last_15_min": {name: int(samples["receiver_recent_events", name]) for name in ("stored", "not_stored")},
        "events_since_start": {name: number for name, number in events.items() if number},
    }


def _get(http: Address, path: str) -> bytes:
    connection = HTTPConnection(*http, timeout=ANSWER_S)
    try:
        connection.request("GET", path)
        return connection.getresponse().read()
    finally:
        connection.close()


async def _database(settings: ConsumeSettings, problems: list[str]) -> dict[str, Any]:
    async with looking(settings) as look:
        tables = await look.tables()
        sizes = tables.sizes
        found: dict[str, Any] = {}
        for name, table in (("inbox", "receiver_inbox"), ("views", "receiver_task_views")):
            if table not in sizes:
                problems.append(f"database: there is no table {table}; run `receiver init`")
                return {}
            found[f"{name}_rows_estimate"], found[f"{name}_bytes"] = sizes[table]
        found["quarantined"] = await _quarantined(settings, problems)
        try:
            oldest, newest = await look.times()
            if tables.searchable:
                (found["stored_last_24_h"],) = await look.stored([(tables.now - DAY, tables.now + DAY)])
        except TooLarge as error:
            return found | {"note": str(error)}
        if oldest is not None and newest is not None:
            found |= {"oldest_event_at": format_time(oldest), "newest_event_at": format_time(newest)}
        return found


async def _quarantined(settings: ConsumeSettings, problems: list[str]) -> int | None:
    """Count the refused events that wait for a person. None if there is no quarantine."""
    lane = Lane(settings.dsn, name="receiver-status", only_reads=True)
    try:
        if await lane.read(look_at_quarantine, budget_s=ANSWER_S):
            problems.append(f"database: there is no quarantine for refused events; {MIGRATE}")
            return None
        waiting = await Quarantine(lane, **scope(settings)).count_open()
    finally:
        await lane.close()
    if waiting:
        problems.append(f"database: refused events wait for a person: {waiting}; run: receiver quarantine list")
    return waiting


async def _missing(settings: ConsumeSettings, problems: list[str]) -> dict[str, Any]:
    """Compare now, so that the answer does not depend on a running receiver."""
    lane = Lane(settings.dsn, name="receiver-status", only_reads=True)
    try:
        async with OrbitClient(settings.url, settings.credentials) as client, asyncio.timeout(COMPARE_S):
            check = LossCheck(client, lane, scope(settings), settings.subscription_id)
            missing = len(await check.missing())
    except NodeTooOld as error:
        return {"missing_unknown": str(error)}
    except TimeoutError:
        return {"missing_unknown": "too many events to compare; run: receiver replay --missing --dry-run"}
    finally:
        await lane.close()
    if missing:
        problems.append(
            f"database: it went back, and acknowledged events are missing: at least {missing}. If your handler's tables"
            " went back too, run: receiver replay --missing"
        )
    return {"missing_at_least": missing}


async def _platform(settings: ConsumeSettings, problems: list[str]) -> dict[str, Any]:
    subscription_id = settings.subscription_id
    async with OrbitClient(settings.url, settings.credentials) as client:
        backlog = await read_backlog(client, subscription_id)
    if not backlog.enabled:
        problems.append(f"Orbit: the subscription is paused; resume it with `orbit sub resume {subscription_id}`")
    if expired := backlog.expired:
        effect = "; they fill the subscription's window, so no other events are sent"
        problems.append(
            f"Orbit: deliveries have no attempts left{effect if expired >= backlog.window else ''}. Remove the"
            f" cause, then run, with a credential that has events:manage: orbit sub grant-expired {subscription_id}"
            " --attempts 5"
        )
    if again := backlog.again:
        problems.append(
            f"Orbit: {len(again)} events were sent at least {AGAIN} times and are not acknowledged; the receiver's log"
            f" has the reasons, for example for event {again[0]}"
        )
    found: dict[str, Any] = {f"deliveries_{state.value.lower()}": n for state, n in backlog.deliveries.items()}
    return found | {"window": backlog.window, "behind_s": round(backlog.behind_s, 1)}
