"""Prepare the process for a command: export the settings of Django and Celery into the environment, and set up logs."""

from __future__ import annotations

from collections.abc import Mapping
from functools import partial
from typing import Final

from orbit.runtime.logs import configure_logging
from orbit.runtime.output import reserve_stdout
from orbit.runtime.variables import VARIABLES
from orbit.terminal.app import named_app
from receiver import features
from receiver.core.command.exports import export_settings
from receiver.core.command.orbit_access import LONG_RUNNING_COMMANDS
from receiver.core.command.run import exit_on_error, get_orbit_variables_or_exit, read_settings
from receiver.core.settings import check_orbit_is_named

_STORING_COMMANDS: Final = frozenset({"consume", "replay", "bind", "quarantine retry"})
"""The commands that store results, and so need the user's handler."""
_COMMAND_GROUPS: Final = frozenset({"outbox", "quarantine", "show"})
"""The subcommands of these groups have no --log-level, and log at the level WARNING."""


def prepare_process(command: str, subcommand: str, log_level: str | None) -> None:
    """Export the app's settings into the environment, and configure logging.

    `subcommand` is empty unless `command` is a group.
    `log_level` is the value of --log-level, or None if the command has no such option.
    """
    if command not in LONG_RUNNING_COMMANDS:
        # Scripts read the output of such a command, so whatever the application prints goes to stderr instead.
        reserve_stdout()
    # `work` exports the settings itself, later. With --reload, its child would otherwise inherit old values, instead of
    # reading Django's settings anew.
    if command != "work":
        stores_results = command in _STORING_COMMANDS or f"{command} {subcommand}" in _STORING_COMMANDS
        _export_app_settings(stores_results=stores_results)
    if log_level is not None or command in _COMMAND_GROUPS:
        configure_logging(log_level or "WARNING", prints_data=command not in LONG_RUNNING_COMMANDS)


def _export_app_settings(*, stores_results: bool) -> None:
    """Add Django's settings to the environment, and those of the app in --app.

    With `stores_results`, a Django project without a handler is an error, because results would be stored without the
    user's rows. With --app, that app becomes the handler, so there is no such error.
    """
    app_option = named_app()
    export_settings(
        read_settings(partial(features.variables, sets_up=True, stores_results=stores_results and not app_option))
    )
    if app_option:
        from receiver.app.commands.application import resolve_app_option, use_app  # only needed with --app

        # `read_settings` only supplies the error handling.
        read_settings(lambda _: use_app(resolve_app_option(app_option)))


def export_project_handler() -> None:
    """Export the handler of a Django project, as `prepare_process` does for a command that stores results.

    Exits if the project seems to have forgotten its handler.
    """
    if not named_app():
        export_settings(read_settings(partial(features.variables, sets_up=True, stores_results=True)))


def orbit_command_variables(*, starts_node: bool) -> Mapping[str, str]:
    """Return the environment for the other program, `orbit`, with the app's settings added.

    With `starts_node`, an embedded Orbit is started if the database has one, and the variables lead to it.
    """
    if starts_node:
        reserve_stdout()
    _export_app_settings(stores_results=False)
    if not starts_node:
        return VARIABLES
    variables = get_orbit_variables_or_exit()
    with exit_on_error():
        check_orbit_is_named(variables)
    return variables
