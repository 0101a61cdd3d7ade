"""Measures which share of a random sample of mutants a short run catches. `nox -s mutation` calls this.

mutmut leaves out decorated functions, and chooses its mutant by a variable that the tests' `receiver` processes do not
inherit. cosmic-ray changes the files in place, runs all tests for each mutant, and cannot drop a call.
"""

import os
import random
import shutil
import subprocess
import tempfile
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from pathlib import Path
from queue import SimpleQueue

import click
from tabulate import tabulate

from orbit.sandbox import mysql_server
from orbit.sandbox.mysql.cache import CACHE_VARIABLE, cache_root
from tests.support.checkout import ROOT
from tests.support.database.in_memory import cache_in_memory
from tests.support.mutation.measuring import BrokenTests, Recording, catcher, must_pass
from tests.support.mutation.mutants import instrument_packages
from tests.support.mutation.runner import Runner, file_of
from tests.support.mutation.targets import TARGETS

INTACT_LIMIT_S = 240


def copy_code(commit, copy):
    """Copy that commit, or the working tree without what git ignores."""
    copy.mkdir()
    if commit:
        archive = subprocess.check_output(["git", "archive", commit], cwd=ROOT)
        subprocess.run(["tar", "-x"], input=archive, cwd=copy, check=True)
        return
    listing = ["git", "ls-files", "-z", "--cached", "--others", "--exclude-standard"]
    for name in subprocess.check_output(listing, cwd=ROOT, text=True).split("\0"):
        if (ROOT / name).is_file():
            (copy / name).parent.mkdir(parents=True, exist_ok=True)
            shutil.copy(ROOT / name, copy / name)


@contextmanager
def workplace(target, commit, jobs):
    """Yield the mutants of a copy, and a `map` whose function also gets a free runner."""
    os.environ[CACHE_VARIABLE] = str(cache_in_memory(cache_root(os.environ)))
    with ExitStack() as stack:
        folder = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="mutation-", ignore_cleanup_errors=True)))
        copy_code(commit, folder / "code")
        mutants = instrument_packages(folder / "code", target.packages)
        free = SimpleQueue()
        for job in range(jobs):
            mysql = stack.enter_context(mysql_server(own=True))
            free.put(Runner(folder / str(job), folder / "code", len(mutants), mysql))
        threads = ThreadPoolExecutor(jobs)
        stack.callback(threads.shutdown, cancel_futures=True)

        def with_runner(function, item):
            runner = free.get()
            try:
                return function(runner, item)
            finally:
                free.put(runner)

        yield mutants, lambda function, items: threads.map(lambda item: with_runner(function, item), items)


def run_intact(target, each, tests, jobs):
    """Run the tests without a mutant, with their files dealt out to the runners, and return the runs."""
    files = list(dict.fromkeys(map(file_of, tests)))
    shares = [[test for test in tests if file_of(test) in files[job::jobs]] for job in range(min(jobs, len(files)))]
    return list(each(lambda runner, share: runner.run(target.options, dict.fromkeys(share, INTACT_LIMIT_S)), shares))


def record(target, each, mutants, jobs):
    (run,) = each(lambda runner, options: must_pass(runner.run(options)), [[*target.options, "--collect-only"]])
    runs = run_intact(target, each, run.facts("collected")[0], jobs)
    for run in runs:
        if not run.facts("failed"):
            must_pass(run)
        for test in dict.fromkeys(run.facts("failed")):
            click.echo(f"LEFT OUT   {test} fails without a mutant")
    return Recording([fact for run in runs for fact in run.journal], mutants)


def try_mutants(target, each, recording, sample):
    """Print each mutant's fate, and return the caught ones with their tests."""

    def try_mutant(runner, mutant):
        if test := catcher(runner, target, mutant, recording):
            click.echo(f"caught     {mutant.path}:{mutant.line} by {test}")
        else:
            click.echo(f"{'SURVIVED ' if recording.tests_for(mutant) else 'UNREACHED'}  {mutant}")
        return test

    return {mutant: test for mutant, test in zip(sample, each(try_mutant, sample), strict=True) if test}


def print_shares(target, mutants, recording, sample, caught):
    reached = [mutant for mutant in mutants if recording.reaching[mutant.number]]
    rows = []
    for name in (*target.packages, "all"):
        counts = [sum(name in (m.package, "all") for m in group) for group in (mutants, reached, sample, caught)]
        rows.append([name, *counts, 100 * counts[-1] / counts[-2] if counts[-2] else None])
    print(tabulate(rows, ["package", "mutants", "reached", "sample", "caught", "% caught"], floatfmt=".0f"))


@click.command()
@click.option("--size", type=click.Choice(list(TARGETS)), default="inbox", help="`quick` measures `make test`.")
@click.option("--seed", type=int, default=lambda: random.randrange(10**6), help="By default, a new one.")
@click.option("--sample", "count", type=int, help="How many mutants to try. By default 60, or 40 for `quick`.")
@click.option("--commit", help="Measure this commit with its own tests, instead of the working tree.")
@click.option("--only", default="", help="Take only mutants whose PATH:LINE: contains this, such as guard.py:57:.")
@click.option("--unreached", is_flag=True, help="Also list all mutants that no test reaches.")
@click.option("--jobs", default=4, show_default=True, help="How many runs of pytest at once, each with its MySQL.")
def main(size, seed, count, commit, only, unreached, jobs):
    """Disable one `if` or drop one call at a time, and run the tests of a short run that reach it."""
    target = TARGETS[size]
    count = target.sample if count is None else count
    with workplace(target, commit, jobs) as (population, each):
        mutants = [mutant for mutant in population if only in f"{mutant.path}:{mutant.line}:"]
        sample = random.Random(seed).sample(mutants, min(count, len(mutants)))
        print(f"seed {seed}: {len(sample)} of {len(mutants)} mutants; first, all tests run without any", flush=True)
        try:
            recording = record(target, each, population, jobs)
            for mutant in mutants:
                if unreached and not recording.reaching[mutant.number]:
                    print("unreached ", mutant)
            catchers = try_mutants(target, each, recording, sample)
            # A failure proves nothing if the test also fails without the mutant, or if a server has broken.
            for run in run_intact(target, each, sorted(set(catchers.values())), jobs):
                must_pass(run)
        except BrokenTests as error:
            raise click.ClickException(f"these tests fail without a mutant:\n{error}") from None
    print_shares(target, mutants, recording, sample, catchers)


if __name__ == "__main__":
    main()
