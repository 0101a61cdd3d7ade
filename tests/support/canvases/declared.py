"""The differences that docs/reference/celery.md declares. Any other is a fault.

Those that change which tasks run are in `amended`. Each rule here only excuses single facts.
"""

import itertools
import re
from collections import Counter

from tests.support.canvases.verdicts import Fact, Verdict

INNER_CHORD = "a failed chord fails its outer chord"
REVOKED_CHAIN = "a revoked step fails the chord of its chain"
UNREACHED_STEP = "a failed step fails the chord of its chain, whatever follows it"
UNSTORED_MEMBER = "a chord with nested groups needs no stored results"
RESCUED_MEMBER = "a failed member that its hook marks as done counts as a success"
NO_OWN_STATE = "a member with ignore_result keeps no state of its own"
SHARED_ID = "the runs of an inherited errback share an id"
GROUP_ERROR = "a group as a callback fails with another exception"
SAME_POSITION = "members with the same position have no fixed order"


def judge(plan, theirs, ours):
    compared = Counter(fact for fact in theirs if fact.kind != "declared")
    verdict = Verdict(plan, theirs, ours, compared - Counter(ours), Counter(ours) - compared)
    verdict.declared = {fact.subject for fact in theirs if fact.kind == "declared"} - RULES.keys()
    for their, our in itertools.product(verdict.only_theirs, verdict.only_ours):
        count = min(verdict.only_theirs[their], verdict.only_ours[our])
        if not count or (their.kind, their.subject) != (our.kind, our.subject):
            continue
        if kind := next((kind for kind, rule in RULES.items() if rule(verdict, their, our)), None):
            verdict.declared.add(kind)
            verdict.only_theirs -= {their: count}
            verdict.only_ours -= {our: count}
    for their in [fact for fact in verdict.only_theirs if _is_state_of_further_run(verdict, fact)]:
        verdict.declared.add(SHARED_ID)
        del verdict.only_theirs[their]
    return verdict


def _is_state_of_further_run(verdict, their):
    """This cannot hide a lost run, because each run also has its `call`."""
    inherited = [errback for plan in verdict.plan.walk() if plan.becomes for errback in plan.errbacks]
    names = {plan.name for errback in inherited for plan in errback.walk()}
    return their.kind == "state" and their.subject in names and their in verdict.ours


def _differs_in_exception(verdict, their, our):
    has_failed_group = any(fact.subject == GROUP_ERROR for fact in verdict.theirs)
    as_chord_errors = {re.sub("Declined|TaskRevokedError", "ChordError", fact.detail) for fact in (their, our)}
    return has_failed_group and len(as_chord_errors) == 1


def _differs_in_order(verdict, their, our):
    has_tie = any(fact.subject == SAME_POSITION for fact in verdict.theirs)
    return has_tie and sorted(re.findall(r"\w+|\S", their.detail)) == sorted(re.findall(r"\w+|\S", our.detail))


def _lacks_own_state(verdict, their, our):
    """A task that the member's hook has sent also finds no state."""
    is_member = Fact("declared", NO_OWN_STATE, f"<{their.subject.removesuffix('.hook')}>") in verdict.theirs
    return is_member and our.detail in {"PENDING null", "[PENDING]"}


RULES = {
    SAME_POSITION: _differs_in_order,
    GROUP_ERROR: _differs_in_exception,
    NO_OWN_STATE: _lacks_own_state,
}
