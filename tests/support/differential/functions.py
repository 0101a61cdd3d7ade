"""Makes functions of steps.

A *step* is a generator with the arguments `db` and `dice`, a seeded `Random`. It yields all that it gets back from the
database, and must work whichever steps have run before it. A *function* is a list of steps for one transaction.
"""

from collections.abc import Callable
from functools import partial
from random import Random
from typing import NamedTuple

STEPS_PER_MIX = 8


class Step(NamedTuple):
    name: str
    run: Callable
    also_alone: bool


class Steps(list):
    def add(self, cases=None, *, also_alone=False):
        """Decorate a step. `cases` is a dict that makes one step for each value, which it gets as `case`.

        `also_alone` is for what the receiver does only once in a transaction, which an earlier step would hide.
        """

        def decorate(function):
            if cases is None:
                self.append(Step(function.__name__, function, also_alone))
            for name, case in (cases or {}).items():
                self.append(Step(f"{function.__name__}: {name}", partial(function, case=case), also_alone))
            return function

        return decorate

    def through(self, way, adapt=lambda db: db):
        """Return the steps with `way` before their names. They get what `adapt` makes of the application's `db`."""

        def run(step, db, dice):
            return step.run(adapt(db), dice)

        return [step._replace(name=f"{way}: {step.name}", run=partial(run, step)) for step in self]


def mixes(steps, seed):
    """Deal all steps out to functions, in a random order. Return these by name."""
    shuffled = Random(seed).sample(steps, len(steps))
    starts = range(0, len(steps), STEPS_PER_MIX)
    return {f"mix {number}": shuffled[start : start + STEPS_PER_MIX] for number, start in enumerate(starts)}


def describe_error(error):
    """Return the class that an `except` would name, and MySQL's number."""
    arguments = getattr(error, "orig", error).args
    number = arguments[0] if arguments and isinstance(arguments[0], int) else "without a number"
    return f"{type(error).__name__} {number}"


def attempt(db, function, *arguments, **keywords):
    """Call a function in a savepoint. Return its value, or describe its error."""
    try:
        with db.savepoint():
            return function(*arguments, **keywords)
    except Exception as error:  # noqa: BLE001 - its class is compared
        return describe_error(error)


def caught(function, *arguments):
    """Like `attempt` without a savepoint, so that the rows which were written before the error stay."""
    try:
        return function(*arguments)
    except Exception as error:  # noqa: BLE001 - its class is compared
        return describe_error(error)


def as_handler(application, handler_of, function):
    """Store a new result, with the handler that `handler_of` makes of a function."""
    from receiver.testing import apply_sync, make_event  # not before the process has chosen its source

    apply_sync(handler_of(function), make_event({}), dsn=application.receiver_dsn, timeout_s=120)


def execute_later_of(transaction):
    """The application's own connection, and earlier releases, have only `execute`."""
    return getattr(transaction, "execute_later", transaction.execute)
