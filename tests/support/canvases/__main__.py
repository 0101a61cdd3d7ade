"""Run random canvases under `celery worker` with Redis and under `receiver work`, and print how they differ.

The canvases have consecutive seeds, so `nox -s canvases -- 123 1` repeats one of them.
"""

import argparse
import os
import shutil
import sys
import tempfile
import time
from collections import Counter
from pathlib import Path

from orbit.sandbox import mysql_server
from orbit.sandbox.mysql.cache import CACHE_VARIABLE, cache_root
from tests.support.canvases.generator import plan_of
from tests.support.canvases.pair import comparing
from tests.support.canvases.shrinking import shrink
from tests.support.database.in_memory import cache_in_memory

AT_ONCE = 50
MAX_SHRUNK = 3
"""Shrinking takes as long as dozens of canvases, and many faults usually have the same cause."""


def run(compare, seeds):
    """Print each fault and a summary. Return whether there was no fault."""
    outcomes, faults, calls, began = Counter(), {}, 0, time.monotonic()
    for start in range(0, len(seeds), AT_ONCE):
        batch = seeds[start : start + AT_ONCE]
        for seed, verdict in zip(batch, compare([plan_of(seed) for seed in batch]), strict=True):
            calls += sum(fact.kind == "call" for fact in verdict.ours)
            if verdict.is_fault:
                faults[seed] = verdict
                print(f"SEED={seed}: {verdict}", flush=True)
            else:
                outcomes.update([f"declared: {kind}" for kind in verdict.declared] or ["the same"])
    print(f"{len(seeds)} canvases with {calls} calls in {time.monotonic() - began:.0f} s")
    for outcome, count in (*outcomes.most_common(), ("differ in another way", len(faults))):
        print(f"{count:6} {outcome}", flush=True)
    for seed in list(faults)[:MAX_SHRUNK]:
        print(f"SEED={seed}, shrunk: {shrink(faults[seed], compare)}", flush=True)
    return not faults


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("seed", type=int)
    parser.add_argument("canvases", type=int)
    arguments = parser.parse_args()
    if shutil.which("redis-server") is None:
        sys.exit("this needs the program redis-server; on Debian, install the package of that name")
    os.environ[CACHE_VARIABLE] = str(cache_in_memory(cache_root(os.environ)))
    folder = Path(tempfile.mkdtemp(prefix="canvases-"))
    with mysql_server(os.environ) as mysql, comparing(folder, mysql) as compare:
        has_passed = run(compare, range(arguments.seed, arguments.seed + arguments.canvases))
    if not has_passed:
        sys.exit(f"the logs are in {folder}")
    shutil.rmtree(folder)


if __name__ == "__main__":
    main()
