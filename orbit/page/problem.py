"""A problem as a page shows it: what is wrong, and what to do about it."""

from __future__ import annotations

from dataclasses import dataclass


@dataclass(frozen=True, slots=True, kw_only=True)
class Problem:
    """One problem. `urgent` ones stop the work, or need a person.

    `command` is for a terminal. `link` is a page with details. `section` is a heading in docs/operations.md.
    `source` is the part that has the problem. If it is only about some tasks, `tasks` says which sort they are of, so
    that a page with a list of these can leave it out.
    """

    title: str
    advice: str
    section: str | None = None
    urgent: bool = False
    command: str | None = None
    link: str | None = None
    link_text: str = "Show the list"
    source: str = ""
    tasks: str | None = None

    @property
    def todo(self) -> str:
        """The advice with its command, for a terminal."""
        return self.advice if self.command is None else f"{self.advice} {self.command}"
