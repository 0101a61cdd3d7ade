"""A plugin of pytest that runs the environment's list of tests in that order, and writes down what each has reached.

Like `switches.py`, it is copied into the environment.
"""

import json
import sys
from pathlib import Path

import mutation_switches
import pytest


def write(**fact):
    with Path(sys.prefix, "journal").open("a") as journal:
        print(json.dumps(fact), file=journal)


@pytest.hookimpl(trylast=True)
def pytest_collection_modifyitems(items):
    if wanted := json.loads(Path(sys.prefix, "tests").read_text()):
        by_id = {item.nodeid: item for item in items}
        items[:] = [by_id[test] for test in wanted]
        for item in items:
            item.add_marker(pytest.mark.timeout(wanted[item.nodeid]), append=False)
    write(collected=[item.nodeid for item in items])


def take_reached():
    flags = mutation_switches.reached
    numbers = [number for number, flag in enumerate(flags[:]) if flag]
    for number in numbers:
        flags[number] = 0
    return numbers


def pytest_runtest_logstart(nodeid):
    write(started=nodeid)


def pytest_runtest_logreport(report):
    write(test=report.nodeid, phase=report.when, seconds=report.duration, reached=take_reached())
    if report.failed:
        write(failed=report.nodeid)
