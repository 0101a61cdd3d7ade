"""A plan describes a canvas as data. Its `repr` is Python that makes it again, ready to paste into a test."""

from __future__ import annotations

import msgspec
from msgspec.structs import replace

NESTED = ("parts", "becomes", "links", "errbacks")
"""The fields that hold other plans."""

ENDINGS = {
    "fails": "raises an exception",
    "revoked": "is revoked before the canvas is sent",
    "expired": "has expired before the canvas is sent",
    "ignored": "raises Ignore",
    "marks_itself": "calls mark_as_done with its request, and raises Ignore",
    "fails_itself": "calls mark_as_failure with its request, and raises Ignore",
    "done_later": "raises Ignore, and the sender later calls mark_as_done with its request",
    "failed_later": "raises Ignore, and the sender later calls mark_as_failure with its request",
}
"""What a task can do instead of returning its name."""

HOOKS = {
    "hook_reads": "reads the task's state",
    "hook_sends": "sends a task that reads the state",
    "hook_stores": "stores a state of its own",
    "hook_fails": "calls mark_as_failure with the request",
    "hook_succeeds": "calls mark_as_done with the request",
    "hook_forgets": "forgets the result",
}
"""What `on_success` and `on_failure` can do."""

OPTIONS = {
    "once": "has exactly_once",
    "retries": "retries once before it does anything else",
    "immutable": "takes no arguments from other tasks",
    "named": "has an id that the application has chosen",
    "unstored": "has ignore_result",
    "progress": "calls update_state",
    "adds": "adds a member to its chord, if it is in one",
}


class Plan(msgspec.Struct, frozen=True, omit_defaults=True):
    """`kind` names one of the functions below. A chord's last part is its callback."""

    kind: str
    name: str = ""
    traits: tuple[str, ...] = ()
    parts: tuple[Plan, ...] = ()
    becomes: tuple[Plan, ...] = ()
    links: tuple[Plan, ...] = ()
    errbacks: tuple[Plan, ...] = ()

    def replaced_by(self, plan):
        return replace(self, becomes=(plan,))

    def link(self, plan):
        return replace(self, links=(*self.links, plan))

    def on_error(self, plan):
        return replace(self, errbacks=(*self.errbacks, plan))

    def has(self, *traits):
        """Whether this task has any of the traits."""
        return any(trait in self.traits for trait in traits)

    def walk(self):
        """Yield this plan and all that are nested in it."""
        yield self
        for field in NESTED:
            for plan in getattr(self, field):
                yield from plan.walk()

    def __repr__(self):
        if self.kind == "chord":
            arguments = f"{list(self.parts[:-1])}, {self.parts[-1]}"
        elif self.name:
            arguments = ", ".join(f'"{word}"' for word in (self.name, *self.traits))
        else:
            arguments = ", ".join(map(repr, self.parts))
        methods = {"replaced_by": self.becomes, "link": self.links, "on_error": self.errbacks}
        calls = "".join(f".{method}({plan})" for method, plans in methods.items() for plan in plans)
        return f"{self.kind}({arguments}){calls}"


def task(name, *traits):
    """A task with traits from ENDINGS, HOOKS and OPTIONS. As an errback, it is sent."""
    assert set(traits) <= {*ENDINGS, *HOOKS, *OPTIONS}, traits
    return Plan("task", name, traits)


def inline(name, *traits):
    """An errback `(request, exc, traceback)`, which Celery calls as a function. It can have `once` and `fails`."""
    return Plan("inline", name, traits)


def chain(*steps):
    return Plan("chain", parts=steps)


def group(*members):
    return Plan("group", parts=members)


def chord(members, callback):
    return Plan("chord", parts=(*members, callback))
