"""Random canvases have the same outcomes under `receiver work` as under `celery worker` with Redis.

`nox -s canvases` runs many more, and shrinks one that differs to a plan that can be added here.
"""

import pytest

from tests.support.canvases import declared
from tests.support.canvases.generator import plan_of
from tests.support.canvases.pair import comparing
from tests.support.canvases.plans import chain, chord, group, task
from tests.support.canvases.shrinking import shrink
from tests.support.canvases.verdicts import Fact

pytestmark = [pytest.mark.medium, pytest.mark.timeout(300)]

SEEDS = range(1, 21)

SAME = {
    "links in a replacement": task("a").replaced_by(group(task("b").link(task("c")), task("d").link(task("e")))),
    "a link of a task and one of its replacement": task("a").replaced_by(task("b").link(task("c"))).link(task("d")),
    "on_success marks a failure": chord([task("a", "hook_fails").link(task("b")), task("c")], task("d")),
    "a hook stores the only state with exactly_once": task("a", "once", "unstored", "hook_stores"),
    "a retry with exactly_once stores its state": task("a", "once", "retries", "ignored"),
}

DECLARED = {
    declared.INNER_CHORD: chord([chord([task("a", "fails")], task("b")), task("c")], task("d").on_error(task("e"))),
    declared.REVOKED_CHAIN: chord([chain(task("a", "revoked"), task("b")), task("c")], task("d")),
    declared.UNREACHED_STEP: chord([chain(task("a", "fails"), group(task("b"), task("c"))), task("d")], task("e")),
    declared.UNSTORED_MEMBER: chord([chain(task("a"), group(task("b", "unstored"), task("c"))), task("d")], task("e")),
    declared.RESCUED_MEMBER: chord([task("a", "fails", "unstored", "hook_succeeds"), task("b")], task("c")),
    declared.NO_OWN_STATE: chord([task("a", "unstored", "progress"), task("b")], task("c")),
    declared.GROUP_ERROR: chord([task("a", "fails", "hook_stores"), task("b")], group(task("c"), task("d"))),
    declared.SHARED_ID: (
        task("a").replaced_by(chord([task("b")], group(task("c", "fails"), task("d", "fails")))).on_error(task("e"))
    ),
}


@pytest.fixture(scope="module")
def verdicts(tmp_path_factory, mysql):
    plans = {seed: plan_of(seed) for seed in SEEDS} | SAME | DECLARED
    with comparing(tmp_path_factory.mktemp("canvases"), mysql) as compare:
        return dict(zip(plans, compare(list(plans.values())), strict=True))


def test_random_canvases_only_differ_as_declared(verdicts):
    faults = [f"SEED={seed}: {verdicts[seed]}" for seed in SEEDS if verdicts[seed].is_fault]
    assert not faults, "\n".join(faults)
    assert {fact.kind for seed in SEEDS for fact in verdicts[seed].ours} >= {"call", "row", "state"}


@pytest.mark.parametrize("name", SAME)
def test_a_canvas_that_once_differed_is_the_same(verdicts, name):
    verdict = verdicts[name]
    assert (verdict.is_fault, verdict.declared) == (False, set()), str(verdict)
    assert any(fact.kind == "call" for fact in verdict.ours)


@pytest.mark.parametrize("kind", DECLARED)
def test_a_declared_difference_exists(verdicts, kind):
    verdict = verdicts[kind]
    assert (verdict.is_fault, verdict.declared) == (False, {kind}), str(verdict)


@pytest.mark.parametrize("runs", [0, 2])
def test_a_lost_or_doubled_step_is_a_fault_and_is_shrunk(runs):
    def with_faulty_retries(plans):
        for plan in plans:
            calls = [Fact("call", inner.name, "[]") for inner in plan.walk() if inner.has("retries")]
            yield declared.judge(plan, calls, calls * runs)

    (verdict,) = with_faulty_retries([chord([task("a"), task("b").link(task("c", "once", "retries"))], task("d"))])
    assert repr(shrink(verdict, with_faulty_retries).plan) == 'task("c", "retries")'
