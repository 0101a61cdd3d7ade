"""Repairs that begin with one release and end with today's code. `tests/support/operator/` explains the histories."""

import pytest

from tests.compat.releases import FIRST_WITH_CLOSING, NEWEST
from tests.support.operator.installation import install
from tests.support.operator.play import open_site, parse, play, play_on
from tests.support.operator.steps import Operator

DECISIONS = "fail; fail; fail; discard 0; discard 1; stop; retry 1 page; close; arrive"
# For each history beside the newest release: its steps, and each result's number of rows in the end.
MIXED = [
    (f"release; {DECISIONS}; backup; migrate; node new; subscribe; fix; receiver new; advice; restore", [1, 1, 0, 1]),
    *(
        pytest.param(f"{versions}; {steps}", rows, marks=pytest.mark.long)
        for versions in ("receiver new; commands old", "receiver old; commands new")
        for steps, rows in (
            ("fail; fail; discard 0 page; discard 1; fix; retry 0 page; wait", [0, 1]),
            ("fail; worsen 0; retry 0 page; retry 0 page; discard 0; fix; wait", [0]),
            ("backup; fail; discard 0; fix; retry 0 --include-discarded; restore", [1]),
            ("fail; close; arrive; subscribe; replay --gap; fix; advice", [1, 1]),
        )
    ),
]
UPGRADE = "stop; receiver new; start; wait"
# For each history of 0.12.0: the steps before the upgrade, those after it, and each result's number of rows in the end.
HISTORIES = {
    "a retried discard": ("backup; fail; discard 0; fix; retry 0 --include-discarded", "restore", [1]),
    "a new subscription": ("earlier; backup; arrive; close; arrive other; subscribe", "restore", [0, 1, 1]),
    "a new subscription after a renaming": ("arrive; backup; rename; close; subscribe", "restore", [1]),
    "a closed subscription": ("backup; arrive; close; arrive", "restore", [1, 1]),
    "a discard of what a replay has refused": (
        "backup; arrive; spoil 0; restore; discard 0; fix",
        "replay --missing",
        [0],
    ),
}


@pytest.fixture(scope="module")
def installation(request, mysql, tmp_path_factory):
    with install(mysql, tmp_path_factory.mktemp("repairs"), beside=request.param) as installed:
        yield installed


@pytest.mark.parametrize("installation", [NEWEST], indirect=True)
@pytest.mark.parametrize(("history", "rows"), MIXED)
def test_one_version_acts_on_what_the_other_has_decided(installation, history, rows):
    outcome = play(installation, parse(history))

    assert not outcome.failures, outcome.transcript
    assert outcome.rows == rows, outcome.transcript


@pytest.mark.long
@pytest.mark.parametrize("installation", [FIRST_WITH_CLOSING], indirect=True)
@pytest.mark.parametrize(("before", "after", "rows"), HISTORIES.values(), ids=HISTORIES)
def test_what_a_repair_has_left_comes_under_the_loss_check(installation, before, after, rows):
    """The release only stores the data, with its own tables, and has stopped before the migration."""
    with open_site(installation, "old") as site:
        operator = Operator(site)
        for step in parse(f"{before}; {UPGRADE}"):
            operator.take(step)
        outcome = play_on(operator, parse(after))

    assert not outcome.failures, outcome.transcript
    assert outcome.rows == rows, outcome.transcript
