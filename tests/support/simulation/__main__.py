"""Simulate the inbox's queue with faults from seeds. Without options, run the seeds of CI."""

import argparse
import gc
import math
import time
from itertools import count

from tests.support.simulation.run import SEEDS, explain, failures, simulate
from tests.support.simulation.scenario import draw_scenario


def show(seed):
    scenario = draw_scenario(seed)
    history = simulate(scenario)
    print(f"{scenario.round_trip_s=} {scenario.transactions=} {scenario.batch_size=}")
    print(*scenario.results, *scenario.faults, history.trace_text(), history.summary(), sep="\n")
    return history.violation is None


def search(seeds, minutes):
    end, ran, failed = time.monotonic() + 60 * minutes, 0, 0
    for seed in seeds:
        ran += 1
        for history in failures([seed]):
            failed += 1
            print(explain(history), flush=True)
        if time.monotonic() > end:
            break
    print(f"{ran} seeds, {failed} failed")
    return not failed


def main():
    parser = argparse.ArgumentParser(prog="python -m tests.support.simulation", description=__doc__)
    parser.add_argument("--first", type=int, default=0, help="the seed to begin with")
    amount = parser.add_mutually_exclusive_group()
    amount.add_argument("--count", type=int, default=len(SEEDS), help="run so many seeds")
    amount.add_argument("--minutes", type=float, help="run seeds for so long")
    amount.add_argument("--seed", type=int, help="run one seed, and print its scenario and trace")
    options = parser.parse_args()
    gc.freeze()  # or each collection would walk all imported modules
    if options.seed is not None:
        return show(options.seed)
    if options.minutes is not None:
        return search(count(options.first), options.minutes)
    return search(range(options.first, options.first + options.count), math.inf)


if __name__ == "__main__":
    raise SystemExit(0 if main() else 1)
