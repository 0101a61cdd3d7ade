"""Which rows the user's table must have. It knows what the operator has done and was told, and no product's rule."""

from collections import Counter
from dataclasses import dataclass, field
from enum import Enum
from typing import NamedTuple


class Excuse(Enum):
    """Each outcome that is accepted although a result has no row, or a check complains."""

    GIVEN_UP = "an operator has discarded the result, and it was not stored since"
    REPORTED_LOST = "Orbit had removed the result while it had no row, and `status` or `dismiss` then reported a loss"
    DISMISSED_GAP = "an operator has dismissed what a closed subscription had missed, instead of fetching it"
    RETRY_OF_REMOVED = "a restore has undone the retry of a discarded result whose task Orbit had removed before"
    RETRY_CRASHED = "a restore has undone the retry of a discarded result, which had died before Orbit was told"
    RETRY_FORGOTTEN_BY_ORBIT = "restores of both databases have undone the retry of a discarded result"
    STORED_BUT_DISCARDED = "`orbit sub discard` has discarded a stored result just before a restore"
    REPLAY_FORGOTTEN_BY_ORBIT = "a restore of Orbit has undone the record that an earlier result was asked for"
    SKIPPED_AS_PRUNED = "a replay has said that it skips an earlier result, which is older than what was pruned"
    FORGOTTEN_BY_ORBIT = "the result is newer than the backup to which Orbit's own database was restored"
    AHEAD_OF_ORBIT = "`verify` reports view_ahead for such a result, as the manual says that it does"


class Failure(NamedTuple):
    """Shrinking keeps the `kind`."""

    kind: str
    detail: str


@dataclass
class Result:
    number: int
    task_id: str
    event_id: str
    is_wanted: bool
    """False for a result from before the first subscription, until the operator asks for it."""
    retry_of: int | None = None
    """The number of the first task's result, if this is the success of a retry by hand."""
    was_requested: bool = False
    """Whether it is only wanted because the operator has asked for it."""
    rows: int = 0
    is_in_orbit: bool = True
    is_forgotten: bool = False
    was_discarded: bool = False
    was_missed: bool = False
    """Whether it has had no row, or no acknowledgement, while the subscription was closed."""
    why_untold: Excuse | None = None
    """Why Orbit cannot know yet that the database should have it."""
    delivery_id: str | None = None
    """The id under which it was last seen to be refused."""
    excuses: set[Excuse] = field(default_factory=set)
    """Why it may have no row. They end when it gets one."""


class Ledger:
    def __init__(self):
        self.results = []
        self.excused = Counter()
        self.has_given_up_earlier = False
        """Whether Orbit knows that the earlier results are not wanted. Only naming a task then fetches one."""

    def observe(self, site):
        """Note what both databases have now."""
        rows = Counter(site.read_rows())
        in_orbit = set(site.orbit_database.column("SELECT event_id FROM events"))
        refused = dict(site.database.sql("SELECT event_id, delivery_id FROM receiver_quarantine ORDER BY last_seen_at"))
        refused |= site.orbit_database.sql(
            "SELECT event_id, delivery_id FROM deliveries WHERE cause IS NOT NULL AND subscription_id = %s",
            site.subscription_id,
        )
        acknowledged = site.orbit_database.column(
            "SELECT event_id FROM deliveries WHERE state = 'ACKED' AND subscription_id = %s", site.subscription_id
        )
        is_closed = site.is_closed
        for result in self.results:
            had_row, result.rows = result.rows, rows[result.number]
            result.is_in_orbit = result.event_id in in_orbit
            result.delivery_id = refused.get(result.event_id, result.delivery_id)
            result.was_missed |= is_closed and not (result.rows and result.event_id in acknowledged)
            if result.rows:
                result.excuses.clear()
            is_retried = result.was_discarded and result.rows and not had_row
            if result.event_id in acknowledged:
                result.why_untold = None
            elif is_retried:
                result.why_untold = _explain_untold(result, site) or result.why_untold

    def note_discard(self, result, *, is_blind):
        """A discard `is_blind` if it does not look whether the result is stored."""
        if not result.rows:
            result.was_discarded = True
            result.excuses.add(Excuse.GIVEN_UP)
        elif is_blind:
            result.why_untold = Excuse.STORED_BUT_DISCARDED

    def note_time_to_report(self):
        """A receiver has run for long enough to tell Orbit of each retry. Only a replay tells it of a request."""
        for result in self.results:
            if result.rows and result.is_in_orbit and result.why_untold is not Excuse.REPLAY_FORGOTTEN_BY_ORBIT:
                result.why_untold = None

    def note_orbit_restored(self, known, had_given_up_earlier):
        """Orbit's backup has only the first `known` results."""
        self.has_given_up_earlier = had_given_up_earlier
        for result in self.results:
            result.is_forgotten |= result.number >= known
            if result.was_requested:
                result.why_untold = Excuse.REPLAY_FORGOTTEN_BY_ORBIT
            elif result.was_discarded:
                result.why_untold = Excuse.RETRY_FORGOTTEN_BY_ORBIT

    def note_dismissal(self, output, *, gives_up_gap):
        """The product says "at least", so one report covers all of its kind at this moment."""
        dismissed = "\n".join(line for line in output.splitlines() if "not dismissed" not in line)
        for result in self.results:
            is_in_gap = result.was_missed and "closed" in dismissed
            if not result.rows and not result.is_in_orbit and (is_in_gap or "lost results" in dismissed):
                result.excuses.add(Excuse.REPORTED_LOST)
            elif not result.rows and is_in_gap and gives_up_gap:
                result.excuses.add(Excuse.DISMISSED_GAP)

    @property
    def awaits_request(self):
        """Whether an earlier result that the operator has asked for still has no row."""
        waiting = [result for result in self.results if result.was_requested and not result.rows]
        return any(not result.excuses and not self.is_superseded(result) for result in waiting)

    def note_request(self, results):
        """An operator has replayed these results."""
        for result in results:
            if not result.is_wanted and result.is_in_orbit:
                result.is_wanted = result.was_requested = True
                result.why_untold = None

    def note_skipped(self, results):
        """A replay of these results has said that it takes some for pruned."""
        for result in results:
            if result.was_requested and not result.rows:
                result.excuses.add(Excuse.SKIPPED_AS_PRUNED)

    def retries_of(self, first):
        return [result for result in self.results if result.retry_of == first.number]

    def is_superseded(self, result):
        """Whether a retry's success has its row. The handler must not get the cancellation after that."""
        return any(retry.rows for retry in self.retries_of(result))

    def find_surplus(self):
        """Return the rows that are wrong at any moment."""
        for result in self.results:
            if result.rows > 1:
                yield Failure("doubled row", f"result {result.number} has {result.rows} rows")
            elif result.rows and not result.is_wanted:
                yield Failure("unwanted row", f"result {result.number} is from before the first subscription")
        successes = Counter(result.retry_of for result in self.results if result.rows and result.retry_of is not None)
        for number, times in successes.items():
            if times > 1:
                yield Failure("doubled work", f"{times} retries of task {number} have succeeded, and have a row")

    def find_missing(self):
        """Return the rows that are missing in the end, and count the excused ones."""
        for result in self.results:
            if result.is_wanted and not result.rows and not self.is_superseded(result):
                forgotten = Excuse.FORGOTTEN_BY_ORBIT if result.is_forgotten else None
                if excuses := {*result.excuses, result.why_untold, forgotten} - {None}:
                    self.excused[min(excuses, key=list(Excuse).index)] += 1
                else:
                    kind = "missing row" if result.is_in_orbit else "unreported loss"
                    yield Failure(kind, f"result {result.number} has no row")

    def judge_fault(self, fault):
        """Return the failure for a problem of `verify --platform`, unless it is excused."""
        result = next((result for result in self.results if result.event_id == fault.get("event_id")), None)
        if result and result.is_forgotten and fault["problem"] == "view_ahead":
            self.excused[Excuse.AHEAD_OF_ORBIT] += 1
        else:
            yield Failure(f"verify reports {fault['problem']}", f"result {result and result.number}: {fault['detail']}")


def _explain_untold(result, site):
    if not result.is_in_orbit:
        return Excuse.RETRY_OF_REMOVED
    return Excuse.RETRY_CRASHED if site.switch("crash").exists() or site.slip.is_left_unfinished else None
