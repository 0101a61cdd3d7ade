"""Which results must count as failed: each one, under its last cause, until it is stored or discarded.

It only knows the handler's own record of its calls, the user's rows, and what the operator has done.
"""

import re
from collections import Counter, defaultdict
from copy import deepcopy
from dataclasses import dataclass, field
from enum import Enum

from tests.support.operator.ledger import Failure


class Doubt(Enum):
    """Each reason why the product cannot know a count, or its advice cannot work yet."""

    RESTORED = "a restore has undone the only record of a failure or a discard, or brought back an earlier cause"
    ORBIT_RESTORED = "the same, for a restore of Orbit's database"
    CLOSED = "a restore has left only Orbit's record of a failure, and its subscription was closed"
    DIED = "a process has died in the middle of a try, perhaps before it could report the outcome"
    DISCARD_REMOVED = "Orbit has removed a result before a receiver has seen the discard that only Orbit had"
    PRUNED = "a restored Orbit may send a pruned result again, which is refused as invalid before the handler sees it"
    NOT_RECEIVING = "no receiver runs, or the subscription is paused, so the advice cannot have its effect yet"


@dataclass
class Trouble:
    """What has happened to a result since it last had a row."""

    cause: str | None = None
    """The class of the handler's last exception."""
    restored_cause: str | None = None
    """The cause that a restore has brought back into the receiver's database, until the next failure."""
    receivers_causes: set[str] = field(default_factory=set)
    """Orbit has one of these. It does not hear of a try without a delivery."""
    is_discarded: bool = False
    is_discard_unseen: bool = False
    """Whether only Orbit can know of the discard."""
    may_database_lack_discard: bool = False
    """The same, but a running receiver does not end this."""
    is_in_database: bool = False
    """Whether the receiver's database can know of the failure."""
    is_in_orbit: bool = False
    doubts: dict[str | None, Doubt] = field(default_factory=dict)
    """What else it may count as, and why. With None, it may be left out."""

    @property
    def expected(self):
        return None if self.is_discarded else self.cause

    @property
    def possible(self):
        return {self.expected, *self.doubts}

    def allow(self, causes, doubt):
        self.doubts = dict.fromkeys(causes, doubt) | self.doubts

    def forget_in_orbit(self, doubt):
        self.is_in_orbit = False
        if not self.is_in_database:
            self.allow([None], doubt)


class Counts:
    def __init__(self):
        self.checked = Counter()
        self.doubted = Counter()
        self.calls = []
        """The number of the result, for each call of the handler."""
        self._troubles = defaultdict(Trouble)
        self._stored = set()
        self._ever_removed = set()

    @property
    def can_have_failures(self):
        """It stays true, because a restore can bring back any failure."""
        return bool(self._troubles)

    def observe(self, site):
        """Note the handler's new calls, and the rows."""
        has_died = site.may_have_died
        for number, cause, is_receiver in site.read_calls()[len(self.calls) :]:
            self.calls.append(number)
            if cause is not None:
                self._note_failure(self._troubles[number], cause, is_receiver=is_receiver, has_died=has_died)
        stored = set(site.read_rows())
        for number in self._troubles.keys() & (stored - self._stored):
            before, self._troubles[number] = self._troubles[number], Trouble()
            if has_died:
                self._troubles[number].allow(before.possible - {None}, Doubt.DIED)
        self._stored = stored
        for trouble in self._troubles.values():
            if trouble.is_in_orbit and site.is_closed:
                trouble.forget_in_orbit(Doubt.CLOSED)

    def note_discard(self, number, *, is_only_in_orbit):
        if number not in self._stored:
            trouble = self._troubles[number]
            trouble.is_discard_unseen = is_only_in_orbit and (trouble.is_discard_unseen or not trouble.is_discarded)
            trouble.may_database_lack_discard = trouble.is_discard_unseen
            trouble.is_discarded = True
            trouble.doubts.clear()

    def note_time_to_report(self):
        """A receiver has run for long enough to tell Orbit of each stored result, and to see its discards."""
        for number, trouble in self._troubles.items():
            trouble.is_discard_unseen = False
            if number in self._stored:
                trouble.doubts = {cause: doubt for cause, doubt in trouble.doubts.items() if doubt is Doubt.PRUNED}

    def note_removed(self, numbers):
        """Orbit no longer has these results."""
        self._ever_removed |= numbers
        for number in self._troubles.keys() & numbers:
            if (trouble := self._troubles[number]).is_discard_unseen:
                trouble.allow([trouble.restored_cause or trouble.cause], Doubt.DISCARD_REMOVED)

    def snapshot(self):
        """Return what a backup that is made now can know."""
        return deepcopy(self._troubles)

    def note_restore(self, snapshot):
        for number, trouble in self._troubles.items():
            then = snapshot[number]
            trouble.restored_cause = then.restored_cause or then.cause
            trouble.is_in_database = then.is_in_database and then.expected is not None
            trouble.may_database_lack_discard = trouble.is_discarded and (
                then.may_database_lack_discard or not then.is_discarded
            )
            trouble.is_discard_unseen |= trouble.may_database_lack_discard and then.is_in_database
            if number in self._ever_removed and then.is_in_database:
                trouble.allow([then.cause], Doubt.DISCARD_REMOVED)
            if trouble.is_in_orbit and trouble.is_discarded:
                continue
            trouble.allow(then.possible - {None}, Doubt.RESTORED)
            if trouble.is_in_orbit and not trouble.is_in_database:
                trouble.allow(trouble.receivers_causes, Doubt.RESTORED)
            if not trouble.is_in_database and not trouble.is_in_orbit:
                trouble.allow([None], Doubt.RESTORED)

    def note_orbit_restored(self, snapshot):
        for number, trouble in self._troubles.items():
            then = snapshot[number]
            # The restore may have undone the only record of a discard, so the result rightly fails again.
            if not trouble.is_in_database or trouble.may_database_lack_discard:
                trouble.allow(then.possible - {None}, Doubt.ORBIT_RESTORED)
            if not then.is_in_orbit:
                trouble.forget_in_orbit(Doubt.ORBIT_RESTORED)
        for number in self._ever_removed:
            self._troubles[number].allow(["invalid"], Doubt.PRUNED)

    def failing_with(self, cause):
        """Return the numbers of the results that may count under a cause as the product words it."""
        return {number for number, trouble in self._troubles.items() if _class_in(cause) in trouble.possible}

    def judge(self, report):
        """Return the failures for a report of `status --json`."""
        possible = [trouble.possible for trouble in self._troubles.values()]
        by_class = Counter()
        for cause, count in report["failing_by_cause"].items():
            by_class[_class_in(cause)] += count
        least, most = sum(None not in causes for causes in possible), sum(causes != {None} for causes in possible)
        bounds = [
            ("failing", report["failing"], least, most),
            ("results_failed", report.get("results_failed", 0), least, most),
        ]
        for cause in sorted(set(by_class).union(*possible) - {None}):
            least, most = possible.count({cause}), sum(cause in causes for causes in possible)
            bounds.append((f"failing_by_cause {cause}", by_class[cause], least, most))
        for name, count, least, most in bounds:
            if not least <= count <= most:
                expected = {number: trouble.possible for number, trouble in self._troubles.items()}
                kind = f"{name.split()[0]} is too {'low' if count < least else 'high'}"
                yield Failure(kind, f"{name} is {count}, not {least} to {most}; the results count as {expected}")
                return

    def note_judged(self):
        doubts = {
            doubt
            for trouble in self._troubles.values()
            for cause, doubt in trouble.doubts.items()
            if cause != trouble.expected
        }
        self.doubted.update(doubts)
        self.checked["counts within bounds" if doubts else "exact counts"] += 1

    def _note_failure(self, trouble, cause, *, is_receiver, has_died):
        if has_died:
            trouble.allow([trouble.expected], Doubt.DIED)
        elif not trouble.is_discarded:
            trouble.doubts.clear()
            trouble.is_in_database = True
            # After a replay has refused a result, a receiver's try can be on request, without a delivery.
            trouble.is_in_orbit |= is_receiver and trouble.cause is None
        elif earlier := trouble.doubts.keys() - {None}:  # the discard may be undone
            trouble.allow([cause], trouble.doubts[min(earlier)])
        trouble.cause, trouble.restored_cause = cause, None
        if is_receiver:
            trouble.receivers_causes.add(cause)


def _class_in(cause):
    return re.sub(r"handler_failed: (\w+) at .*", r"\1", cause)
