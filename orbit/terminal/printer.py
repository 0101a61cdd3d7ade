"""Print objects on stdout: one line for each, or tables for people if stdout is a terminal."""

from __future__ import annotations

import shutil
from collections.abc import Collection, Iterator
from contextlib import contextmanager

import click
import msgspec

from orbit.runtime.advice import as_typed
from orbit.runtime.output import is_terminal, write_lines
from orbit.terminal.lines import Members, line, members, shown
from orbit.terminal.options import json_option
from orbit.terminal.tables import sheet, table

__all__ = ["Printer", "json_option"]


class Printer:
    """Prints objects.

    The members named in `first` come first. `documents` has the names of the documents to print. With `one_by_one`,
    people get lines too, because more objects can follow at any time. `columns` come before `first`, but only in a
    table, because programs rely on the order of a line.
    """

    def __init__(
        self,
        as_json: bool,
        first: Collection[str] = (),
        documents: Collection[str] = (),
        *,
        one_by_one: bool = False,
        columns: Collection[str] = (),
    ) -> None:
        self._as_json = as_json
        self._first = first
        self._columns = (*columns, *first)
        self._documents = documents
        self.for_people = not (as_json or one_by_one) and is_terminal()
        self._rows: list[Members] | None = None

    def __call__(self, value: msgspec.Struct | msgspec.Raw, extra: Members | None = None) -> None:
        """Print one object, with any `extra` members at its end."""
        self.members(shown(members(value), first=self._first, documents=self._documents) | (extra or {}))

    def members(self, given: Members) -> None:
        """Print all given members in their order."""
        if not self.for_people:
            write_lines(line(given, as_json=self._as_json))
        elif self._rows is None:
            write_lines(sheet(given))
        else:
            self._rows.append(given)

    @contextmanager
    def table(self, *, nothing: str = "") -> Iterator[None]:
        """For people, print everything in this context as one table, at its end, or say that there is `nothing`."""
        rows: list[Members] = []
        self._rows = rows
        try:
            yield
        finally:
            self._rows = None
            if rows:
                write_lines(table(rows, shutil.get_terminal_size().columns, self._columns))
        if nothing and not rows and self.for_people:
            click.echo(as_typed(nothing), err=True)
