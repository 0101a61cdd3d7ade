"""What 0.12.0 has left after a repair comes under the loss check with the upgrade."""

import pytest

from tests.support.operator.installation import install
from tests.support.operator.play import parse, play

LAST_WITHOUT_REOPENING = "da2939c4"
OLD, UPGRADE = "node old; receiver old", "stop; node new; receiver new; start; wait"
# For each history: the steps before the upgrade, those after it, and each result's number of rows in the end.
HISTORIES = {
    "a retried discard": (f"{OLD}; backup; fail; discard 0; fix; retry 0 --include-discarded", "restore", [1]),
    "a new subscription": (f"earlier; {OLD}; backup; arrive; close; arrive other; subscribe", "restore", [0, 1, 1]),
    "a new subscription after a renaming": (f"{OLD}; arrive; backup; rename; close; subscribe", "restore", [1]),
    "a closed subscription": (f"{OLD}; backup; arrive; close; arrive", "restore", [1, 1]),
    "a discard of what a replay has refused": (
        f"{OLD}; backup; arrive; spoil 0; restore; discard 0; fix",
        "replay --missing",
        [0],
    ),
}


@pytest.fixture(scope="module")
def installation(mysql, tmp_path_factory):
    with install(mysql, tmp_path_factory.mktemp("repairs"), beside=LAST_WITHOUT_REOPENING) as installed:
        yield installed


@pytest.mark.parametrize(("before", "after", "rows"), HISTORIES.values(), ids=HISTORIES)
def test_each_result_has_its_row_after_the_upgrade(installation, before, after, rows):
    outcome = play(installation, parse(after), unaudited=parse(f"{before}; {UPGRADE}"))

    assert not outcome.failures, outcome.transcript
    assert outcome.rows == rows, outcome.transcript
