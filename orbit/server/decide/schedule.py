"""Check the definition of a schedule, and decide which of its due occurrences become tasks."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from datetime import datetime, timedelta
from typing import TYPE_CHECKING, Any, Final, overload

import msgspec
from msgspec import UNSET

from orbit.protocol.errors import InvalidValue
from orbit.protocol.http import submission
from orbit.protocol.http.schedules import CatchUp, DeclareSchedule, Overlap
from orbit.protocol.json.values import parse_time
from orbit.server.decide import spelling
from orbit.server.decide.recurrence import Cron, Interval, Rule

if TYPE_CHECKING:
    from collections.abc import Mapping

    from orbit.protocol.json.strict import Value
    from orbit.protocol.limits import Limits

ON_TIME: Final = timedelta(seconds=5)
"""A schedule that is later than this has had downtime."""
TOLERATED: Final = timedelta(seconds=60)
"""Without catching up, a single occurrence may be so late. It may only have waited for other schedules."""
WALK: Final = 2_000
"""So many times of a cron expression are looked at in one turn. It must be more than the largest `catch_up_limit`."""
_WAIT_FOR_TASK: Final = timedelta(seconds=1)
_LONGEST_WAIT: Final = timedelta(seconds=60)


def columns_of(request: DeclareSchedule, payload: Value, limits: Limits) -> dict[str, Any]:
    """Return a definition as it is stored. Raises InvalidValue. The expression is checked by `Cron.after`."""
    if (request.cron is UNSET) == (request.every_ms is UNSET):
        raise InvalidValue("cron", "or every_ms is required, but not both")
    if request.cron is UNSET and request.zone is not UNSET:
        raise InvalidValue("zone", "is only for cron")
    for name in ("not_before", "latest_start_at"):
        if getattr(request.task, name) is not UNSET:
            raise InvalidValue(
                f"task.{name}", "cannot be the same for all occurrences; use delay_ms or task_timeout_ms"
            )
    try:
        submission.check(request.task, payload, limits)
        refusal = submission.refusal_if_new(request.task)
    except InvalidValue as error:
        refusal = error
    if refusal is not None:
        raise InvalidValue(f"task.{refusal.path}", refusal.reason)
    template = msgspec.json.encode(request.task)
    return {
        "cron": None if request.cron is UNSET else spelling.cron(request.cron),
        "zone": None if request.cron is UNSET else spelling.zone(request.zone or "UTC"),
        "every_ms": request.every_ms or None,
        "catch_up": request.catch_up.value,
        "catch_up_limit": request.catch_up_limit,
        "overlap": request.overlap.value,
        "handler": request.task.handler,
        "template": template.decode(),
        "template_bytes": len(template),
        "template_sha256": submission.digest(request.task, payload),
    }


def name_in(key: str) -> str | None:
    """Return the schedule's name in a key of the form NAME@TIME, which an occurrence has. Any other key gives None."""
    name, _, time = key.partition("@")
    if not time:
        return None
    try:
        parse_time(time, "")
    except InvalidValue:
        return None
    return name


def time_in(key: str) -> datetime:
    """Return the planned time in a key for which `name_in` gives a name. As in our tables, it has no zone."""
    return parse_time(key.partition("@")[2], "").replace(tzinfo=None)


def check_run_key(key: str) -> None:
    """Raise InvalidValue for a key with which an extra task would pass for an occurrence."""
    if name_in(key) is not None:
        raise InvalidValue("Idempotency-Key", "must not have the form NAME@TIME, which is the key of an occurrence")


def rule_of(row: Mapping[str, Any]) -> Rule:
    """Return the times of a stored schedule."""
    if row["cron"] is not None:
        return Cron(row["cron"], row["zone"])
    return Interval(timedelta(milliseconds=row["every_ms"]), row["next_at"])


@dataclass(frozen=True, slots=True)
class _Steps(Sequence[datetime]):
    """Times of an interval, computed only when asked for. So the length of a downtime costs nothing."""

    first: datetime
    step: timedelta
    numbers: range

    def __len__(self) -> int:
        return len(self.numbers)

    @overload
    def __getitem__(self, index: int) -> datetime: ...
    @overload
    def __getitem__(self, index: slice) -> _Steps: ...
    def __getitem__(self, index: int | slice) -> datetime | _Steps:
        if isinstance(index, slice):
            return _Steps(self.first, self.step, self.numbers[index])
        return self.first + self.numbers[index] * self.step


def due_times(rule: Rule, next_at: datetime, now: datetime) -> tuple[Sequence[datetime], datetime]:
    """Return the due times, of a cron expression only the first WALK, and the first time after them."""
    if isinstance(rule, Interval):
        steps = _Steps(next_at, rule.step, range((now - next_at) // rule.step + 1))
        return steps, next_at + len(steps) * rule.step
    times: list[datetime] = []
    while next_at <= now and len(times) < WALK:
        times.append(next_at)
        next_at = rule.after(next_at)
    return times, next_at


@dataclass(frozen=True, slots=True, kw_only=True)
class Turn:
    """What to do with a due schedule. Each occurrence before `next_at` is in `run`, or counted as skipped.

    `due_at` is the time of its next turn, and `walked` how many times of a cron expression this one has searched.
    """

    run: Sequence[datetime] = ()
    missed: int = 0
    overlap: int = 0
    next_at: datetime
    due_at: datetime
    catch_up_until: datetime | None = None
    walked: int = 0


def turn(row: Mapping[str, Any], now: datetime, *, busy_since: datetime | None, room: int) -> Turn:
    """Decide on at most `room` (1 or more) tasks for a due schedule. It is busy while its last task is open."""
    rule, late = rule_of(row), now - row["next_at"] > ON_TIME
    in_turn = row["overlap"] == Overlap.SKIP and row["catch_up"] == CatchUp.ALL
    # With a short interval, several occurrences are due before the schedule counts as late.
    if in_turn and (late or row["catch_up_until"] or rule.after(row["next_at"]) <= now):
        return _one_by_one(row, rule, now, busy_since)
    times, following = due_times(rule, row["next_at"], now)
    kept = _caught_up(row, times, now) if late else times
    missed, overlap = len(times) - len(kept), 0
    if following <= now:
        room = 0  # the latest ones are not known yet
    elif row["overlap"] == Overlap.SKIP:
        allowed = [] if busy_since else kept[-1:]
        overlap, kept = len(kept) - len(allowed), allowed
    next_at = kept[room] if len(kept) > room else following
    # A schedule that is still due goes behind the others.
    due_at = max(now, next_at)
    walked = len(times) if isinstance(rule, Cron) else 0
    return Turn(run=list(kept[:room]), missed=missed, overlap=overlap, next_at=next_at, due_at=due_at, walked=walked)


def _one_by_one(row: Mapping[str, Any], rule: Rule, now: datetime, busy_since: datetime | None) -> Turn:
    """Run the occurrences of a downtime in turn. Skip those that come meanwhile, or slow tasks never catch up."""
    until = row["catch_up_until"]
    if until is None or now - row["due_at"] > ON_TIME:
        until = now  # a downtime has just ended
    elif busy_since and row["next_at"] <= until:
        wait = min(max((now - busy_since) / 4, _WAIT_FOR_TASK), _LONGEST_WAIT)
        return Turn(next_at=row["next_at"], due_at=now + wait, catch_up_until=until)
    times, following = due_times(rule, row["next_at"], until)
    kept, all_known = _caught_up(row, times, now), following > until
    run = list(kept[:1]) if all_known and not busy_since else []
    later: Sequence[datetime] = ()
    if len(kept) > len(run):
        next_at, due_at = kept[len(run)], now + _WAIT_FOR_TASK if all_known else now
    else:
        later, next_at = due_times(rule, following, now)
        due_at = max(now, next_at)
    return Turn(
        run=run,
        missed=len(times) - len(kept),
        overlap=len(later),
        next_at=next_at,
        due_at=due_at,
        catch_up_until=until if next_at <= now else None,
        walked=len(times) + len(later) if isinstance(rule, Cron) else 0,
    )


def _caught_up(row: Mapping[str, Any], times: Sequence[datetime], now: datetime) -> Sequence[datetime]:
    if row["catch_up"] == CatchUp.ALL:
        return times[-row["catch_up_limit"] :]
    if row["catch_up"] == CatchUp.NONE and now - times[-1] > (TOLERATED if len(times) == 1 else ON_TIME):
        return []
    return times[-1:]
