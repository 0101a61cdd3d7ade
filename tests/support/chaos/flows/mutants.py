"""The application of a run with flows, on a product with one mistake: `receiver work MODULE:NAME`.

Asking this module for a name makes that mistake.
"""

from receiver.core.records.join_states import JoinState
from receiver.flows import joins
from receiver.flows.decision import next_state
from tests.support.chaos.flows.app import celery


def _releases_early(join, added=()):
    """One member too few will do."""
    return next_state(join._replace(size=join.size and join.size - 1), added)


def _ignores_repairs(join, added=()):
    """A member's failure is final."""
    return JoinState(join.state) if join.state in {JoinState.HELD, JoinState.FAILED} else next_state(join, added)


_MISTAKES = {"releases_early": _releases_early, "ignores_repairs": _ignores_repairs}


def __getattr__(name):
    if name not in _MISTAKES:
        raise AttributeError(name)
    joins.next_state = _MISTAKES[name]
    return celery
