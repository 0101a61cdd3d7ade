"""Import the app that a command names, and add its settings to the environment."""

from __future__ import annotations

import os

from orbit.runtime import advice
from orbit.runtime.extras import MissingExtra, needing
from orbit.runtime.settings import SettingsError
from orbit.sdk.usercode.django import load_in_project
from orbit.sdk.usercode.named import NotFound, not_imported
from orbit.terminal.app import named_app
from receiver.app.definition import App
from receiver.django.config import from_running_django
from receiver.handler.adapters import as_handler
from receiver.handler.call import HANDLER_VARIABLE
from receiver.handler.function import is_handler_named


def full_name(given: str) -> str:
    """Return `module:name` for the value of --app. Raises SettingsError."""
    if given.count(":") == 1:
        return given
    try:
        with needing("celery"):
            from receiver.celery.apps import resolve_app_name
    except MissingExtra as error:
        raise SettingsError("--app", str(error)) from None
    return resolve_app_name(given)


def use_app(name: str) -> None:
    """Make `module:name` the handler, and take the database from its settings. Raises SettingsError and InvalidDSN."""
    app = _load(name, os.environ.get(HANDLER_VARIABLE))
    os.environ[HANDLER_VARIABLE] = name
    os.environ.update(from_running_django(os.environ))  # the app's module may have named Django's settings
    found = {}
    if app.celery is not None:
        from receiver.celery.database import dsn_variable_from_celery

        try:
            app.celery.conf.get("imports")  # Celery imports its settings at their first use
        except Exception as error:  # noqa: BLE001 - the application's modules can do anything
            raise SettingsError("Celery's settings", str(not_imported(error))) from None
        os.environ.update(found := dsn_variable_from_celery(os.environ))
    if advice.program is None and (found or named_app()):
        advice.name_app(name)


def _load(name: str, handler: str | None) -> App:
    try:
        app = as_handler(load_in_project(name))
    except NotFound as error:
        raise SettingsError(name, str(error)) from None
    # `receiver replay` would otherwise store the app's results with a handler that does not know them.
    if handler and not (isinstance(app, App) and is_handler_named(app, handler)):
        raise SettingsError(
            HANDLER_VARIABLE, 'is not the App; remove it, and pass its results on with app.on("*")(handler)'
        )
    if not isinstance(app, App):
        kind = type(app).__name__
        raise SettingsError(name, f"is not an App, and no Celery app, but of the type {kind}; name one as MODULE:APP")
    return app
