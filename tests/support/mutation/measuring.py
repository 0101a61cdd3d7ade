"""Finds out which tests reach each mutant, and whether one of them catches it."""

from collections import Counter, defaultdict

from tests.support.mutation.runner import file_of

HANG_S = 40
"""A test hangs if it takes this much longer than SLOWDOWN times its usual time. Its own waits end after 30 s."""
SUSPECTED_HANG_S = 10
"""The same for the first run, which only finds a suspect."""
SLOWDOWN = 5


class BrokenTests(Exception):
    """Tests fail without any mutant."""


def must_pass(run):
    if not run.passed:
        raise BrokenTests(run.output)
    return run


class Recording:
    """How long each test takes without a mutant, and which mutants would change what it runs."""

    def __init__(self, journal):
        self.seconds = Counter()
        self.reaching = defaultdict(set)
        self._files_reaching = defaultdict(set)
        for fact in journal:
            if "test" not in fact:
                continue
            self.seconds[fact["test"]] += fact["seconds"]
            for number in fact["reached"]:
                self.reaching[number].add(fact["test"])
                if fact["phase"] == "setup":  # later tests may share the fixture
                    self._files_reaching[number].add(file_of(fact["test"]))

    def time_limits(self, tests, extra_s):
        return {test: SLOWDOWN * self.seconds[test] + extra_s for test in tests}

    def tests_for(self, mutant):
        """The tests that could catch the mutant. The files with the quickest ones come first."""
        if not self.reaching[mutant.number]:
            return []
        files = self._files_reaching[mutant.number]
        tests = [
            test
            for test in self.seconds
            if test in self.reaching[mutant.number] or file_of(test) in files or mutant.runs_once
        ]
        seconds, counts = Counter(), Counter()
        for test in tests:
            seconds[file_of(test)] += self.seconds[test]
            counts[file_of(test)] += 1
        return sorted(tests, key=lambda test: (seconds[file_of(test)] / counts[file_of(test)], file_of(test)))


def catcher(runner, options, mutant, recording):
    """Return the test that catches the mutant, or None. It must fail twice, because a stall can fail it once."""
    tests = recording.tests_for(mutant)
    while tests:
        run = runner.run(options, recording.time_limits(tests, SUSPECTED_HANG_S), mutant)
        if run.passed:
            return None
        suspect = run.last_test or tests[0]
        if not runner.run(options, recording.time_limits([suspect], HANG_S), mutant).passed:
            return suspect
        tests = tests[tests.index(suspect) + 1 :]
    return None
