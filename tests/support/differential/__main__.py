"""Runs the functions of one project on both sides, and prints their outcomes as JSON. The DSN is on stdin."""

import argparse
import json
import sys
import traceback
from functools import partial
from importlib import import_module
from random import Random

import pymysql
from sqlalchemy import make_url

from tests.support.differential import cursor_steps, sql_steps, table
from tests.support.differential.differences import listed_difference
from tests.support.differential.functions import as_handler, describe_error, mixes
from tests.support.differential.projects import PROJECTS


def observe(side, steps, seed, cursor):
    """Run a function, and return what it has seen, how its transaction has ended, and the rows."""
    seen = []

    def function(db):
        seen.clear()  # a handler may be repeated
        dice = Random(seed)
        for step in steps:
            # With `repr`, the types count too: Python takes 1, True and Decimal(1) for equal.
            seen.extend(f"{step.name} -> {value!r}" for value in step.run(db, dice))

    table.reset(cursor)
    try:
        side(function)
    except Exception as error:  # noqa: BLE001 - it is compared
        end = describe_error(error)
        traceback.print_exc(limit=-1, chain=False)  # pytest shows it if the test fails
    else:
        end = "committed"
    return {"seen": seen, "end": end, "rows": table.read(cursor)}


def run_functions(application, arguments, cursor):
    """Return the two outcomes of each function. A function with a single step has the name of that step."""

    def on_both_sides(name, steps):
        handler_of = Random(f"{name} {arguments.project} {arguments.seed}").choice(application.kinds_of_handler)
        sides = application.in_own_transaction, partial(as_handler, application, handler_of)
        return [observe(side, steps, f"{name} {arguments.seed}", cursor) for side in sides]

    steps = [
        *application.steps,
        *sql_steps.STEPS.through("cursor", cursor_steps.RawCursor),
        *cursor_steps.STEPS.through("cursor", cursor_steps.RawCursor),
    ]
    # In a mix, a listed difference would hide any other one, so these steps run alone.
    alone = [step for step in steps if listed_difference(step.name, arguments.project, arguments.driver)]
    unlisted = [step for step in steps if step not in alone]
    if arguments.project == (plain := PROJECTS[arguments.project].framework):
        alone += [step for step in unlisted if step.also_alone]
    else:
        # Save the time for those that the framework's project without settings already shows.
        alone = [step for step in alone if not listed_difference(step.name, plain, arguments.driver)]
    outcomes = {}
    for name, mix in mixes(unlisted, f"{arguments.project} {arguments.seed}").items():
        own, handler = outcomes[name] = on_both_sides(name, mix)
        if own != handler:
            alone += mix  # to show which step is the cause
    return outcomes | {step.name: on_both_sides(step.name, [step]) for step in alone}


def main():
    parser = argparse.ArgumentParser()
    parser.add_argument("project", choices=PROJECTS)
    parser.add_argument("driver", choices=["PyMySQL", "mysqlclient"])
    parser.add_argument("--seed", required=True)
    parser.add_argument("--source", required=True, help="the folder from which the receiver is imported")
    arguments = parser.parse_args()
    sys.path.insert(0, arguments.source)
    assert import_module("receiver").__file__ == f"{arguments.source}/receiver/__init__.py"

    project, url = PROJECTS[arguments.project], make_url(input()).set(query={})
    application = import_module(f"{__package__}.with_{project.framework}").Application(project, arguments.driver, url)
    with pymysql.connect(**url.translate_connect_args(username="user"), autocommit=True) as connection:
        cursor = connection.cursor()
        table.create(cursor)
        print(json.dumps(run_functions(application, arguments, cursor)))


main()
