"""Any sequence of repairs leaves each result once. `tests/support/operator/` explains the histories."""

import pytest

from tests.support.operator.generate import generate
from tests.support.operator.installation import install
from tests.support.operator.ledger import Excuse
from tests.support.operator.play import parse, play

RETRIED_DISCARD = "fail; discard 0; fix; retry 0 --include-discarded"
SCRIPTS = {
    "a retried discard survives a restore": (f"backup; {RETRIED_DISCARD}; restore", [1]),
    "verify accepts a retried discard": (RETRIED_DISCARD, [1]),
    "what a replay has refused is owed after a restore": ("backup; close; fail; subscribe; replay --gap; restore", [1]),
    "a deploy does not hide what was missed": ("arrive; close; arrive; arrive; subscribe; arrive", [1, 1, 1, 1]),
    "the advice fetches no earlier result": ("earlier; arrive; close; arrive", [0, 1, 1]),
    "the advice fetches results of other applications": ("close; arrive other", [1]),
    "an earlier name outlasts a close": ("arrive; backup; rename; close; advice; restore", [1]),
    "a pruned result is not retried again": (
        f"{RETRIED_DISCARD}; retention; prune --tasks; retry 0 --include-discarded",
        [1],
    ),
    "a retry waits for the end of a restore": ("fail; expire; backup; fix; restore 0 meddling", [1]),
    "a receiver reports a retry that has died": (
        "backup; fail; discard 0; fix; crash retry 0 --include-discarded; wait; restore",
        [1],
    ),
    "a rename outlasts a restore of a closed subscription": (
        "close; backup_orbit; advice; rename; restore_orbit; arrive",
        [1],
    ),
    "discarding a stored result changes nothing": ("backup; fail; fix; replay --all; discard 0; restore", [1]),
    "a pruned result that a restored Orbit sends again can be settled": (
        "stop; arrive; backup_orbit; start; retention worker; restore_orbit",
        [1],
    ),
}
"""Each has its history, and the number of rows for each result."""
SLIPS = [
    pytest.param("arrive; reprocess; twice rerun 0; twin; stray copy", [1, 1, 1], marks=pytest.mark.medium),
    pytest.param("close; arrive; subscribe; dismiss; elsewhere staging dismiss --gap", [1], marks=pytest.mark.medium),
    *(
        pytest.param(history, rows, marks=pytest.mark.long)
        for history, rows in (
            ("earlier; replay --all", [0]),
            ("backup; fail; stop; fix; crash retry 0; elsewhere staging discard 0; restore", [1]),
            ("fail; elsewhere copy discard 0 page; fix; redeliver", [1]),
            ("earlier; interrupted 1 replay --earlier", [1]),
            ("backup; arrive; restore 0 restarting", [1, 1]),
            ("backup; arrive; restore 0 hasty; arrive", [1, 1]),
            ("fail; arrive; arrive; retention worker; fix; redeliver; reprocess --rebuild", [1, 1, 1]),
            ("arrive; fail; arrive; backup_orbit; retention worker; restore_orbit", [1, 1, 1]),
            ("backup early; start; restore 0 running; twin", [1]),
            ("scale 2; arrive; arrive; abandoned 2 reprocess --rebuild", [1, 1, 1]),
            ("arrive; arrive; interrupted 2 reprocess --idempotent; twice reprocess --rebuild", [1, 1]),
        )
    ),
]


@pytest.fixture(scope="module")
def installation(mysql, tmp_path_factory):
    with install(mysql, tmp_path_factory.mktemp("operator")) as installed:
        yield installed


@pytest.mark.parametrize("seed", [1, 2])
def test_a_random_history_leaves_each_result_once(installation, seed):
    outcome = play(installation, generate(seed, 25))

    assert not outcome.failures, outcome.transcript


@pytest.mark.medium
@pytest.mark.parametrize(("history", "rows"), SCRIPTS.values(), ids=SCRIPTS)
def test_a_scripted_history_leaves_each_result_once(installation, history, rows):
    outcome = play(installation, parse(history))

    assert not outcome.failures, outcome.transcript
    assert outcome.rows == rows, outcome.transcript


@pytest.mark.long
@pytest.mark.parametrize(("history", "rows"), SLIPS)
def test_a_slip_neither_doubles_nor_loses_a_row(installation, history, rows):
    outcome = play(installation, parse(history))

    assert not outcome.failures, outcome.transcript
    assert not outcome.excused, outcome.transcript
    assert outcome.rows == rows, outcome.transcript


@pytest.mark.long
@pytest.mark.parametrize(
    ("history", "excuse"),
    [
        ("fail; discard 0", Excuse.GIVEN_UP),
        ("backup; arrive; retention; restore", Excuse.REPORTED_LOST),
        ("close; arrive; subscribe; dismiss --gap", Excuse.DISMISSED_GAP),
        ("backup; fail; discard 0; retention; fix; retry 0 --include-discarded; restore", Excuse.RETRY_OF_REMOVED),
        ("backup; fail; discard 0; fix; crash retry 0 --include-discarded; restore", Excuse.RETRY_CRASHED),
        ("stop; backup_orbit; arrive; restore_orbit", Excuse.FORGOTTEN_BY_ORBIT),
        ("backup_orbit; arrive; restore_orbit", Excuse.AHEAD_OF_ORBIT),
    ],
)
def test_an_excused_outcome_is_counted(installation, history, excuse):
    outcome = play(installation, parse(history))

    assert not outcome.failures, outcome.transcript
    assert outcome.excused == {excuse: 1}


@pytest.mark.long
@pytest.mark.parametrize(
    ("history", "advice"),
    [
        # After the restore, only Orbit knows the cause.
        ("backup; fail; pause; restore; restart; redeliver; resume; advice", "advised redeliveries"),
        ("fail; fail; worsen 0; retry 0; replay --all; expire; advice", "advised redeliveries"),
        ("fail; backup_orbit; discard 0; stop; restore_orbit; advice", "advised discards"),
        ("close; fail; subscribe; replay --gap; advice", "exact counts"),
    ],
)
def test_status_counts_failed_results_exactly_and_its_advice_works(installation, history, advice):
    outcome = play(installation, parse(history))

    assert not outcome.failures, outcome.transcript
    assert not outcome.doubted.total(), outcome.transcript
    assert outcome.checked[advice], outcome.transcript
