"""Say which values of --handler and --cause select no task, and which ones would. No I/O.

A near miss is only suggested, never taken, because a command that changes tasks must not select more than was meant.
"""

from __future__ import annotations

import re
from collections.abc import Collection, Iterable, Sequence
from fnmatch import fnmatchcase
from typing import Final, NamedTuple

from orbit.cli.selection import Kind, Selection
from orbit.terminal.lines import printable
from orbit.terminal.shell import option

SUGGESTED: Final = 8
_CAUSE: Final = "--cause"
_WILDCARDS: Final = re.compile(r"[*?%\s]+")


class Miss(NamedTuple):
    """A value that selects no task. It is `near` if `others` resemble it; otherwise they are all that there is."""

    name: str
    value: str
    others: Sequence[str]
    near: bool

    def __str__(self) -> str:
        text = f"{option(self.name, self.value)} selects no task"
        shown = " ".join(option(self.name, other) for other in self.others[:SUGGESTED])
        if more := len(self.others[SUGGESTED:]):
            shown += f" (and {more} more)"
        if shown:
            text += f"; perhaps you mean: {shown}" if self.near else f"; the searched tasks have: {shown}"
        return printable(text)


def misses(selection: Selection, searched: Collection[Kind]) -> list[Miss]:
    """Return the values that select none of the searched tasks. If there were no tasks, no handler is to blame."""
    of_handlers = [kind for kind in searched if any(map(kind.is_named, selection.handlers))] or searched
    unmatched = [name for name in selection.handlers if not any(kind.is_named(name) for kind in searched)]
    handlers = {kind.carried or kind.handler for kind in searched}
    causes = [kind.names(exact=selection.exact) for kind in of_handlers]
    return [
        *_misses("--handler", unmatched if searched else (), [(handler,) for handler in handlers], handlers),
        *_misses(_CAUSE, selection.causes, causes, {kind.cause for kind in of_handlers if kind.cause}),
    ]


def has_unknown_cause(missed: Iterable[Miss]) -> bool:
    """Whether the command must exit with 1, so that a script does not take a mistyped cause for a finished repair."""
    return any(miss.name == _CAUSE for miss in missed)


def _misses(name: str, values: Iterable[str], kinds: Collection[Sequence[str]], whole: set[str]) -> Iterable[Miss]:
    """`kinds` has, for each kind of task, the values that select it. The first that resembles a miss is suggested."""
    for value in dict.fromkeys(values):
        if not any(value in names for names in kinds):
            near = _near(value, kinds)
            yield Miss(name, value, sorted(near or whole), bool(near))


def _near(value: str, kinds: Collection[Sequence[str]]) -> set[str]:
    """Return the names that a value matches as a pattern, or else those that contain its parts. Case is ignored."""
    for resembles in (fnmatchcase, _has_parts):
        first = (next((name for name in names if resembles(name.casefold(), value.casefold())), "") for names in kinds)
        if near := set(first) - {""}:
            return near
    return set()


def _has_parts(name: str, value: str) -> bool:
    return all(part in name for part in _WILDCARDS.split(value))
