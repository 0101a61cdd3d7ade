"""Which long tests a commit runs."""

import pytest

from tests.support.long_share.choice import MOST_OF_A_FILE, Chosen, choose_files, choose_tests

DRAWN = "drawn by the commit"
COMMITS = [f"{number:040x}" for number in range(300)]
SDK = [f"tests/integration/sdk/test_{number}.py" for number in range(10)]
FAULTS = [f"tests/faults/database/test_{number}.py" for number in range(60)]
SDK_CHANGED = {"orbit/sdk/client.py"}


@pytest.mark.parametrize(
    ("file", "changed", "reason"),
    [
        ("tests/integration/sdk/runner/test_a.py", "orbit/sdk/runner/b.py", "orbit/sdk/runner/ has changed"),
        ("tests/unit/receiver/app/test_a.py", "receiver/app/b.py", "receiver/app/ has changed"),
        ("tests/unit/receiver/app/test_a.py", "receiver/app/commands/b.py", "receiver/app/ has changed"),
        ("tests/integration/docs/test_a.py", "docs/celery.md", "docs/ has changed"),
        ("tests/faults/once/test_a.py", "tests/faults/once/test_a.py", "it has changed"),
        ("tests/faults/once/test_a.py", "tests/faults/once/test_b.py", DRAWN),
        ("tests/integration/sdk/runner/test_a.py", "orbit/sdk/b.py", DRAWN),
        ("tests/unit/receiver/app/test_a.py", "receiver/apples/b.py", DRAWN),
        ("tests/integration/cli/test_a.py", "receiver/cli/b.py", DRAWN),
        ("tests/unit/test_a.py", "orbit/b.py", DRAWN),
    ],
)
def test_a_change_concerns_the_tests_that_mirror_its_folder(file, changed, reason):
    assert choose_files([file], {changed}, COMMITS[0]) == [Chosen(file, reason)]


def test_all_concerned_files_alternate_with_a_twentieth_of_the_others():
    chosen = choose_files(SDK + FAULTS, SDK_CHANGED, COMMITS[0])
    assert [one.file in SDK for one in chosen] == [True, False] * 3 + [True] * 7
    assert {one.file for one in chosen} >= set(SDK)


def test_the_order_in_which_the_files_are_found_does_not_matter():
    files = SDK + FAULTS
    assert choose_files(files, SDK_CHANGED, COMMITS[0]) == choose_files(files[::-1], SDK_CHANGED, COMMITS[0])


def test_over_the_commits_each_file_starts_first_or_second():
    starts = {one.file for commit in COMMITS for one in choose_files(SDK + FAULTS[:20], SDK_CHANGED, commit)[:2]}
    assert starts == {*SDK, *FAULTS[:20]}


def test_a_small_file_runs_whole():
    tests = [f"test_{number}" for number in range(MOST_OF_A_FILE)]
    assert choose_tests(tests, COMMITS[0]) == tests


def test_the_tests_of_a_large_file_take_turns_and_keep_their_order():
    tests = [f"test_{number:03}" for number in range(5 * MOST_OF_A_FILE)]
    turns = [choose_tests(tests, commit) for commit in COMMITS]
    assert {len(turn) for turn in turns} == {MOST_OF_A_FILE}
    assert all(turn == sorted(turn) for turn in turns)
    assert set().union(*turns) == set(tests)
