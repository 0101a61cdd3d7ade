"""Random sequences of results, failures, restarts, restores and repairs: `nox -s repairs -- 7 500`.

After each one, the machine does what `status` advises. Then no result has two rows in the user's table. Each has one,
unless a check fails and names the loss. And without a loss that cannot be repaired, the checks pass. Each result
also submits a task without a key, of which Orbit gets exactly one.
"""

import json
import os
import re
import shlex
import sys

import hypothesis
from hypothesis import strategies as st
from hypothesis.stateful import RuleBasedStateMachine, initialize, precondition, rule, run_state_machine_as_test

from orbit.sandbox.mysql.cache import CACHE_VARIABLE, cache_root
from tests.support.database.in_memory import cache_in_memory
from tests.support.repairs.scene import APP, EARLIER, failing, scene

STEPS = 14
RESTARTS = 2
"""A sequence has at most this many steps with a restart, because each takes seconds."""
BATCH = 10
"""After ten examples, Hypothesis mostly makes small changes to earlier ones, and each costs seconds here. So each ten
get a seed of their own. The first of them is always the shortest sequence, and does not count."""
ADVICE = re.compile(r"receiver (replay --missing|quarantine redeliver.*|quarantine discard --cause .*)$")
CHANGED = "other arguments than Orbit has"
"""This problem is judged apart, because the operator must decide. Here, the other arguments do no harm."""


class Repairs(RuleBasedStateMachine):
    def __init__(self, scene):
        super().__init__()
        scene.reset(earlier=None)
        self.scene = scene
        self.expected = set()
        """The keys of the results that Orbit has, or has had and removed, for this receiver."""
        self.backups, self.orbit_backups = [], []
        self.removed = self.orbit_went_back = self.went_back = False
        self.restarts = 0

    @initialize(number=st.integers(1, 3), fetches_earlier=st.booleans())
    def begin(self, number, fetches_earlier):
        self.scene.run("replay" if fetches_earlier else "dismiss", "--earlier")
        self.expected.update(EARLIER if fetches_earlier else ())
        self.results(number, consume=True)
        self.backup()
        self.backup_orbit()

    @rule(number=st.integers(1, 3), consume=st.booleans())
    def results(self, number, consume):
        self.expected.update(self.scene.results(number))
        if consume:
            self.consume()

    @rule()
    def failure(self):
        (key,) = self.scene.results(1)
        self.expected.add(key)
        failing.add(key)
        self.consume()

    @rule()
    def repair_the_handler(self):
        failing.clear()

    @rule()
    def consume(self):
        if not self.scene.consume():
            assert self.orbit_went_back or self.went_back, "the start was refused"
            self.scene.rename(self.scene.variables["RECEIVER_NAME"])  # as the refusal advises
            assert self.scene.consume()

    @rule(number=st.integers(1, 3))
    def kill(self, number):
        self.results(number, consume=True)
        self.scene.lose_acknowledgements(number)

    @rule()
    def backup(self):
        self.backups.append(self.scene.ours.dump())

    @rule(which=st.integers(0, 3))
    def restore(self, which):
        self.scene.ours.restore(self.backups[~which % len(self.backups)])
        self.went_back = True

    @precondition(lambda self: self.restarts < RESTARTS)
    @rule(number=st.integers(1, 3))
    def restart(self, number):
        """Nothing is lost, so the receiver must go on without a replay."""
        self.restarts += 1
        self.consume()
        if self.scene.waits_for_loss:
            return
        with self.scene.running():
            self.scene.restart()
            self.results(number, consume=False)
            self.scene.settle()

    @precondition(lambda self: self.restarts < RESTARTS)
    @rule(
        which=st.integers(0, 3), newest=st.booleans(), again=st.sampled_from([None, None, "receiver_inbox", "wallet"])
    )
    def come_back_empty(self, which, newest, again):
        """A dump is loaded under the receiver while a result waits, with another restart at the table `again`."""
        self.restarts += 1
        self.consume()
        if self.scene.waits_for_loss:
            return
        with self.scene.running():
            dump = self.scene.ours.dump() if newest else self.backups[~which % len(self.backups)]
            self.scene.restart(empty=True)
            self.results(1, consume=False)
            self.scene.settle(or_refuse=True)
            for table in self.scene.load(dump):
                if table == again:
                    self.scene.restart()
                if table == "wallet":  # earlier, the handler would fail for the lack of this table, and so lose nothing
                    self.results(1, consume=False)
                    self.scene.settle(or_refuse=True)
            self.went_back = True
            self.check_credits()
            self.scene.end_leases()
            # If the dump has brought back what forbids a replay, the next start says what to do.
            if self.scene.run("replay --missing").stdout and not self.is_lost_for_good():
                self.scene.settle()

    def is_lost_for_good(self):
        """A receiver takes no results until an operator has accepted such a loss."""
        return any("receiver dismiss" in problem for problem in self.scene.problems() if "are lost" in problem)

    def check_chained(self):
        rows, chained = self.scene.rows(), self.scene.chained()
        assert not self.scene.outbox("refused"), f"tasks are refused: {self.scene.outbox('refused')}"
        assert [key for key, number in chained.items() if number > 1] == [], "results have led to two tasks"
        assert self.orbit_went_back or not rows - chained, f"results have led to no task: {rows - chained}"
        assert self.went_back or not chained - rows, f"tasks have come from results without a row: {chained - rows}"

    def check_changed(self):
        """`status` names a task for its other arguments only after a restore, and only if its payload varies."""
        payloads = self.scene.changed()
        assert self.went_back or self.orbit_went_back or not payloads, f"a false alarm without a restore: {payloads}"
        assert all(one["call"] is not None for one in payloads), f"a false alarm for equal arguments: {payloads}"

    def check_credits(self):
        assert self.scene.credits() == self.scene.rows().total(), "the credits differ from the results"

    @rule()
    def backup_orbit(self):
        self.orbit_backups.append((self.scene.orbit.dump(), set(self.expected)))

    @rule(which=st.integers(0, 3))
    def restore_orbit(self, which):
        dump, expected = self.orbit_backups[which % len(self.orbit_backups)]
        self.scene.orbit.restore(dump)
        self.expected, self.orbit_went_back = set(expected), True

    @rule(name=st.sampled_from("abc"), waiting=st.integers(0, 1), backup=st.booleans(), later=st.integers(0, 1))
    def rename(self, name, waiting, backup, later):
        self.results(waiting, consume=False)
        self.scene.rename(name)
        if backup:
            self.backup()
        self.results(later, consume=bool(later))

    @rule(options=st.sampled_from([(), ("--tasks",)]))
    def prune(self, options):
        self.scene.prune(*options)

    @rule()
    def retention(self):
        self.scene.retention()
        self.removed = True

    @precondition(lambda _: failing)
    @rule()
    def discard(self):
        for line in self.scene.run("quarantine list --json").stdout.splitlines():
            refused = json.loads(line)
            if self.scene.run("quarantine", "discard", refused["delivery_id"]).exit_code == 0:
                self.expected.discard(refused["key"])

    @rule(option=st.sampled_from(["--missing", "--all", "--since=1h"]))
    def replay(self, option):
        self.scene.run("replay", option)

    def teardown(self):
        if sys.exception() is not None:
            return
        failing.clear()
        for _ in range(4):
            self.consume()
            self.check_changed()
            if self.scene.changed():
                self.scene.run("replay --missing --accept-other-arguments")
            if (self.removed or self.went_back) and self.scene.outbox("refused"):
                # A person decides about a row that is older than what Orbit has removed, and about a replayed one that
                # Orbit never got.
                self.scene.run("outbox retry --all")
                self.consume()
            problems = self.scene.problems()
            advised = [found[1] for one in problems if CHANGED not in one and (found := ADVICE.search(one))]
            if not advised and not self.scene.changed():
                break
            for command in advised:
                self.scene.run(*shlex.split(command))
        rows, verified = self.scene.rows(), self.scene.run("verify --platform")
        said = "\n".join([*problems, verified.stdout])
        assert [key for key, number in rows.items() if number > 1] == [], "results have two rows"
        self.check_credits()
        self.check_chained()
        if lost := self.expected - rows.keys():
            assert self.removed, f"a replay could have brought back {lost}: {said}"
            assert re.search("are lost|not_compared|prune --tasks|: invalid", said), f"nothing names the loss of {lost}"
        elif not self.orbit_went_back:
            assert (problems, verified.exit_code) == ([], 0), f"a false alarm: {said}"


def run(seed, sequences):
    """Raise AssertionError with a sequence that ends wrongly."""
    settings = hypothesis.settings(
        max_examples=BATCH,
        stateful_step_count=STEPS,
        deadline=None,
        database=None,
        derandomize=False,
        suppress_health_check=list(hypothesis.HealthCheck),
        phases=[hypothesis.Phase.generate],  # shrinking would take many minutes, and a sequence is short
        report_multiple_bugs=False,
    )
    with scene(restarts=True) as made:
        made.variables["RECEIVER_HANDLER"] = APP
        for done in range(0, sequences, BATCH - 1):
            run_state_machine_as_test(hypothesis.seed(f"{seed}.{done}")(lambda: Repairs(made)), settings=settings)


if __name__ == "__main__":
    os.environ[CACHE_VARIABLE] = str(cache_in_memory(cache_root(os.environ)))
    run(*map(int, sys.argv[1:]))
    print(f"{sys.argv[2]} sequences ended rightly")
