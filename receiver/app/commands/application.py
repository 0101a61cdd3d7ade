"""Import the App or Celery app that a command names, and export its settings as environment variables.

The rest of a command reads its settings only from the environment. The app's name goes into RECEIVER_HANDLER, because
an App is also the handler of its tasks' results.
"""

from __future__ import annotations

import os

from orbit.runtime import advice
from orbit.runtime.extras import MissingExtra, needing
from orbit.runtime.settings import SettingsError
from orbit.runtime.variables import VARIABLES
from orbit.sdk.usercode.django import load_in_project
from orbit.sdk.usercode.named import NotFound, not_imported
from orbit.terminal.app import named_app
from receiver.app.definition import App
from receiver.core.command.exports import export_settings
from receiver.core.handler.call import HANDLER_VARIABLE
from receiver.core.handler.function import is_handler_named
from receiver.django.config import from_running_django
from receiver.features import as_handler


def resolve_app_option(option: str) -> str:
    """Return `module:name` for the value of --app, which may also have Celery's shorter forms. Raises SettingsError."""
    if option.count(":") == 1:
        return option
    try:
        with needing("celery"):
            from receiver.celery.apps import resolve_app_name
    except MissingExtra as error:
        raise SettingsError("--app", str(error)) from None
    return resolve_app_name(option)


def use_app(name: str) -> None:
    """Import the app `module:name`, and export it as RECEIVER_HANDLER, with the database of its settings.

    Raises SettingsError and InvalidDSN.
    """
    app = _import_app(name, os.environ.get(HANDLER_VARIABLE))
    os.environ[HANDLER_VARIABLE] = name
    # The import may have set Django up. Django's settings then supply those of our variables that are not set yet.
    export_settings(from_running_django(VARIABLES))
    celery_variables = {}
    if app.celery is not None:
        from receiver.celery.database import dsn_variable_from_celery

        try:
            app.celery.conf.get("imports")  # Celery imports its settings at their first use
        except Exception as error:  # noqa: BLE001 - the application's modules can do anything
            raise SettingsError("Celery's settings", str(not_imported(error))) from None
        export_settings(celery_variables := dsn_variable_from_celery(VARIABLES))
    # The commands that our messages suggest need `-A NAME` if they cannot find the database without the app. Django may
    # have set `advice.program` already.
    if advice.program is None and (celery_variables or named_app()):
        advice.name_app(name)


def _import_app(name: str, handler_name: str | None) -> App:
    """Import the app, and check that `handler_name`, the value of RECEIVER_HANDLER, does not name something else."""
    try:
        app = as_handler(load_in_project(name))
    except NotFound as error:
        raise SettingsError(name, str(error)) from None
    # This command uses the app as the handler, but another one, such as `receiver replay`, goes by RECEIVER_HANDLER.
    # If the two differed, it would store the app's results with a handler that does not know them.
    if handler_name and not (isinstance(app, App) and is_handler_named(app, handler_name)):
        raise SettingsError(
            HANDLER_VARIABLE, 'is not the App; remove it, and pass its results on with app.on("*")(handler)'
        )
    if not isinstance(app, App):
        type_name = type(app).__name__
        raise SettingsError(
            name, f"is not an App, and no Celery app, but of the type {type_name}; name one as MODULE:APP"
        )
    return app
