"""The verdict of `receiver status`."""

from types import SimpleNamespace

from orbit.page.problem import Problem
from receiver.core.observe.survey import Survey
from receiver.tracking.status import state_verdict
from receiver.tracking.summary import Location, TasksOverview


def test_the_verdict_counts_all_problems_or_none():
    group = SimpleNamespace(is_urgent=True, is_capped=False, cause="KeyError", place=Location("result"), count=3)
    group.is_only_result, group.being_retried = True, 2
    summary = TasksOverview([group], [], [], None, [], [])
    listed, other = Problem(title="refused", advice="", tasks="result"), Problem(title="paused", advice="")
    assert state_verdict(Survey({}, [listed], []), summary).startswith("3 results cannot")
    assert state_verdict(Survey({}, [listed, other], []), summary).startswith("There are 2 problems, and 3 results")
    group.being_retried = 3
    assert state_verdict(Survey({}, [listed], []), summary) == "3 failed results are being retried"
