"""Every error of the database says what has happened and what to do."""

from __future__ import annotations

import pytest

from orbit.mysql.errors import BUDGET_SPENT, TABLE, CommitUnconfirmed, Kind, NotCommitted, Stage, classify


@pytest.mark.parametrize("stage", [Stage.OPENING, Stage.WORKING])
def test_each_number_has_a_cause_and_advice(stage):
    for errno in (*TABLE[stage], 2999, 9999):
        cause, advice = str(NotCommitted(errno, classify(stage, errno), stage)).split(f" (error {errno}); ")
        assert cause
        assert advice
        assert "=" not in cause + advice


@pytest.mark.parametrize("kind", Kind)
def test_an_error_without_a_number_keeps_its_detail_and_has_advice(kind):
    assert "a detail; " in str(NotCommitted(None, kind, Stage.WORKING, "a detail"))


def test_a_wait_for_a_connection_has_advice():
    assert f"{BUDGET_SPENT}; " in str(NotCommitted(None, Kind.RETRY, Stage.OPENING, BUDGET_SPENT))


def test_no_number_makes_an_unconfirmed_commit_sound_like_a_rollback():
    assert all("may or may not" in str(CommitUnconfirmed(errno, 0)) for errno in (None, *TABLE[Stage.WORKING]))
