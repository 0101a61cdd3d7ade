"""Finds out which tests reach each mutant, and whether one of them catches it."""

from collections import Counter, defaultdict

from tests.support.mutation.runner import file_of

HANG_S = 40
"""A test hangs if it takes this much longer than SLOWDOWN times its usual time. Its own waits end after 30 s."""
SUSPECTED_HANG_S = 10
"""The same for the first run, which only finds a suspect."""
SLOWDOWN = 5
LIKELY_FILES = 3
"""So many files get a run of their own, because importing all the others takes longer than most catches."""


class BrokenTests(Exception):
    """Tests fail without any mutant."""


def must_pass(run):
    if not run.passed:
        raise BrokenTests(run.output)
    return run


class Recording:
    """How long each test takes without a mutant, and which mutants would change what it runs."""

    def __init__(self, journal, mutants):
        self._failed = {fact["failed"] for fact in journal if "failed" in fact}
        self._of_module = defaultdict(list)
        for mutant in mutants:
            self._of_module[mutant.path].append(mutant.number)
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
        """The tests that could catch the mutant. The files that reach the most of its module come first."""
        if not self.reaching[mutant.number]:
            return []
        files = self._files_reaching[mutant.number]
        tests = [
            test
            for test in self.seconds
            if test in self.reaching[mutant.number] or file_of(test) in files or mutant.runs_once
        ]
        tests = [test for test in tests if test not in self._failed]
        seconds, neighbours = Counter(), defaultdict(set)
        for test in tests:
            seconds[file_of(test)] += self.seconds[test]
        for number in self._of_module[mutant.path]:
            for test in self.reaching[number]:
                neighbours[file_of(test)].add(number)
        return sorted(tests, key=lambda test: (-len(neighbours[file := file_of(test)]), seconds[file], file))


def catcher(runner, target, mutant, recording):
    """Return the test that catches the mutant, or None."""
    tests = recording.tests_for(mutant)
    files = list(dict.fromkeys(map(file_of, tests)))
    for chosen in (files[:LIKELY_FILES], files[LIKELY_FILES : target.most_files]):
        part = [test for test in tests if file_of(test) in chosen]
        if test := _first_to_fail_twice(runner, target.options, mutant, recording, part):
            return test
    return None


def _first_to_fail_twice(runner, options, mutant, recording, tests):
    """A stall can fail a test once."""
    while tests:
        run = runner.run(options, recording.time_limits(tests, SUSPECTED_HANG_S), mutant)
        if run.passed:
            return None
        suspect = run.last_test or tests[0]
        if not runner.run(options, recording.time_limits([suspect], HANG_S), mutant).passed:
            return suspect
        tests = tests[tests.index(suspect) + 1 :]
    return None
