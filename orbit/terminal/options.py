"""Command line options that several programs have. Help texts wait for this module, so it imports little."""

from __future__ import annotations

from datetime import timedelta
from typing import TYPE_CHECKING, Any, Final

import click

from orbit.runtime.address import Address, parse_address
from orbit.runtime.settings import SettingsError, clean
from orbit.terminal.durations import Duration

if TYPE_CHECKING:
    from typing import Never

json_option: Final = click.option("--json", "as_json", is_flag=True, help="Print JSON objects, one on each line.")
drain_option: Final = click.option(
    "--drain",
    type=Duration(timedelta(), timedelta(days=1)),
    default="25s",
    show_default=True,
    help="How long started tasks may go on after a signal.",
)


class AddressOption(click.ParamType):  # type: ignore[type-arg]  # - click 8.1 takes no subscript
    """An option with the value HOST:PORT."""

    name = "host:port"

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> Address:
        """Read the address, or end the command with a message."""
        if isinstance(value, Address):
            return value
        try:
            return parse_address(clean(self.name, value))
        except SettingsError as error:
            return self._refuse(error.reason, param, ctx)
        except ValueError as error:
            return self._refuse(str(error), param, ctx)

    def _refuse(self, message: str, param: click.Parameter | None, ctx: click.Context | None) -> Never:
        self.fail(message, param, ctx)
