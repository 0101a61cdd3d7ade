"""A click group whose help lists its commands under headings, instead of by the alphabet."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

from orbit.terminal.app import AppGroup

if TYPE_CHECKING:
    from collections.abc import Mapping, Sequence

    import click


class SectionedGroup(AppGroup):
    """A group whose argument `sections` maps each heading to its commands."""

    def __init__(self, *, sections: Mapping[str, Sequence[click.Command]], **attributes: Any) -> None:
        super().__init__(commands=[command for commands in sections.values() for command in commands], **attributes)
        self._sections = sections

    def list_commands(self, ctx: click.Context) -> list[str]:
        """Return the names in the order of the help."""
        return list(self.commands)

    def format_commands(self, ctx: click.Context, formatter: click.HelpFormatter) -> None:
        """Write the sections, with all descriptions starting in the same column."""
        width = max(map(len, self.commands))
        for heading, commands in self._sections.items():
            rows = [(f"{command.name:{width}}", command.get_short_help_str(formatter.width)) for command in commands]
            with formatter.section(heading):
                formatter.write_dl(rows)
