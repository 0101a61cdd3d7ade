"""`python -m tests.support.operator`: play histories, print those that fail, and end with 1 if there are any."""

import os
import shutil
import signal
import tempfile
import time
from collections import Counter, defaultdict
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path

import click

from orbit.sandbox import mysql_server
from orbit.sandbox.mysql.cache import CACHE_VARIABLE, cache_root
from tests.support.checkout import ROOT
from tests.support.database.in_memory import cache_in_memory
from tests.support.operator.counts import Doubt
from tests.support.operator.generate import generate
from tests.support.operator.installation import install
from tests.support.operator.ledger import Excuse
from tests.support.operator.play import parse, play
from tests.support.operator.shrink import shrink

say = partial(print, flush=True)


@click.command()
@click.option("--first", default=0, help="The first seed.")
@click.option("--count", default=100, help="The number of seeds.")
@click.option("--steps", default=25, help="The length of each history.")
@click.option("--jobs", default=4, help="How many histories are played at once.")
@click.option("--beside", metavar="COMMIT", help="The newest release, for some processes of the mixed histories.")
@click.option("--mixed", default=4, metavar="N", help="With --beside, every Nth history is mixed.")
@click.option("--code", default=str(ROOT), metavar="COMMIT_OR_PATH", help="The product; by default this checkout.")
@click.option("--shrink", "shrunk", default=1, help="How many histories are shrunk for each kind of failure.")
@click.option("--history", "given", multiple=True, help="Play these steps instead of seeds, and print all output.")
def main(*, first, count, steps, jobs, beside, mixed, code, shrunk, given):
    """Let an operator repair at random, and check that each result has one row in the end."""
    histories = {f"history {number}": parse(text) for number, text in enumerate(given)} or {
        f"seed {seed}": generate(seed, steps, is_mixed=bool(beside) and seed % mixed == 0)
        for seed in range(first, first + count)
    }
    signal.signal(signal.SIGTERM, signal.default_int_handler)  # or the nodes and receivers would stay
    os.environ[CACHE_VARIABLE] = str(cache_in_memory(cache_root(os.environ)))
    folder = Path(tempfile.mkdtemp(prefix="operator-"))
    with (
        mysql_server(os.environ) as mysql,
        install(mysql, folder, code=code, beside=beside) as installation,
        ThreadPoolExecutor(jobs) as pool,
    ):
        try:
            failed = _play_all(installation, pool, histories, is_verbose=bool(given))
            chosen = [(name, kind) for kind, names in failed.items() for name in sorted(names)[:shrunk]]
            for line in pool.map(lambda pair: _shrink(installation, histories[pair[0]], *pair), chosen):
                say(line)
        finally:
            pool.shutdown(cancel_futures=True)
    if failed:
        raise SystemExit(f"the logs are in {folder}")
    shutil.rmtree(folder)


def _play_all(installation, pool, histories, *, is_verbose):
    """Return the names of the histories that have failed, by the kind of failure."""
    begun = time.monotonic()
    failed, excused, results = defaultdict(set), Counter(), 0
    checked, doubted = Counter(), Counter()
    for name, outcome in zip(histories, pool.map(partial(play, installation), histories.values()), strict=True):
        excused += outcome.excused
        checked += outcome.checked
        doubted += outcome.doubted
        results += len(outcome.rows)
        if is_verbose:
            say(f"{outcome.transcript}\n{name} has left these numbers of rows: {outcome.rows}")
        if outcome.failures:
            say(f"FAILED {name}: {'; '.join(histories[name])}")
        for failure in outcome.failures:
            say(f"  {failure.kind}: {failure.detail}")
            failed[failure.kind].add(name)
    wrong = len(set().union(*failed.values()))
    say(f"{len(histories)} histories with {results} results in {time.monotonic() - begun:.0f} s; {wrong} failed")
    for kind, names in failed.items():
        say(f"  {len(names):5} histories: {kind}")
    for excuse in Excuse:
        say(f"  {excused[excuse]:5} excused as {excuse.name}: {excuse.value}")
    for kind, number in sorted(checked.items()):
        say(f"  {number:5} checks of {kind}")
    for doubt in Doubt:
        say(f"  {doubted[doubt]:5} checks eased as {doubt.name}: {doubt.value}")
    return failed


def _shrink(installation, steps, name, kind):
    def still_fails(shorter):
        return any(failure.kind == kind for failure in play(installation, shorter).failures)

    return f"SHRUNK {name}, {kind}: {'; '.join(shrink(steps, still_fails))}"


main()
