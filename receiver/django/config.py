"""The receiver's settings from Django's. Django is only imported if the process already uses it."""

from __future__ import annotations

import os
import sys
from contextlib import suppress
from datetime import timedelta
from importlib import import_module
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final
from urllib.parse import quote, urlencode

from orbit.mysql.dsn import DSN
from orbit.runtime import advice
from orbit.runtime.settings import Environment, SettingsError, unless_blank
from orbit.sdk.usercode.django import MODULE_VARIABLE
from orbit.sdk.usercode.exceptions import class_name, line_of
from orbit.sdk.usercode.named import NotFound
from receiver.config.logins import BACKEND_DESCRIPTION, register_login_backend, time_zone_after
from receiver.django.installed import (
    ALIAS_SETTING,
    DEFAULTS_SETTING,
    RECEIVER_APP,
    database_alias,
    django_settings,
    is_django_app_ready,
    is_test_database,
)
from receiver.encryption.keys import KEYS_SETTING
from receiver.handler.call import HANDLER_VARIABLE, load_handler
from receiver.settings import DSN_VARIABLE

if TYPE_CHECKING:
    from collections.abc import Mapping

APP_NAME: Final = "receiver.django:app"
"""The name of the project's App."""

_NO_VARIABLES: Final = frozenset({DEFAULTS_SETTING, KEYS_SETTING})
"""These stay Django's settings. One is a dict, and the keys must not reach every program that a task starts."""
_TLS: Final = ("ssl_ca", "ssl_cert", "ssl_key", "ssl_mode", "ssl_disabled", "ssl_verify_cert", "ssl_verify_identity")


def from_django(variables: Mapping[str, str], *, stores: bool, needed: bool = False) -> dict[str, str]:
    """Set Django up for a command if the project has installed this app. Return the result of `from_running_django`.

    If the command `stores` results and the handler seems to be forgotten, raise SettingsError, because the results
    would be stored without the user's rows. Settings that cannot be imported are only an error if the command has no
    DSN without them, or if they are `needed`.
    """
    if variables.get(MODULE_VARIABLE) and not is_django_app_ready():
        # Import the handler before Django's settings: its module may prepare the environment, and set Django up itself.
        with suppress(SettingsError):
            load_handler(variables.get(HANDLER_VARIABLE, ""))
        if (folder := str(Path.cwd())) not in sys.path:
            sys.path.insert(0, folder)
        ours = named = False
        try:
            named = bool(getattr(django_settings(), HANDLER_VARIABLE, None))
            if ours := any(one.startswith(RECEIVER_APP) for one in django_settings().INSTALLED_APPS):
                import_module("django").setup()
        except Exception as error:  # noqa: BLE001 - the project's modules can do anything
            if ours or needed or Environment(variables).optional_secret(DSN_VARIABLE) is None:
                problem = f"Django cannot be set up: {class_name(error)} at {line_of(error)}; run: manage.py check"
                raise SettingsError(MODULE_VARIABLE, str(NotFound(problem, error))) from None
        if ours:
            # Whoever reads the advice may be in another shell, which lacks the variable.
            advice.program = f"{MODULE_VARIABLE}={variables[MODULE_VARIABLE]} receiver"
        if stores and named and not ours and not variables.get(HANDLER_VARIABLE):
            raise SettingsError(
                HANDLER_VARIABLE, f'is a setting of Django, which needs "{RECEIVER_APP}" in INSTALLED_APPS'
            )
    found = from_running_django(variables, needs_handler=stores)
    if (
        stores
        and is_django_app_ready()
        and not (
            variables.get(HANDLER_VARIABLE) or HANDLER_VARIABLE in found or hasattr(django_settings(), HANDLER_VARIABLE)
        )
    ):
        raise SettingsError(
            HANDLER_VARIABLE,
            "is not set, and no tasks.py has a task; name your handler in Django's settings, or set it to None there",
        )
    return found


def from_running_django(
    variables: Mapping[str, str], dsn: object = None, *, needs_handler: bool = False
) -> dict[str, str]:
    """Return values from Django's settings for the variables that are not set. Raises SettingsError and InvalidDSN.

    `dsn` is a DSN that the caller got as an argument instead of from ORBIT_RECEIVER_DSN. With `needs_handler`, an empty
    RECEIVER_HANDLER setting is refused, because it usually comes from a forgotten environment variable. Without that
    setting, the handler is then the project's App, if the App has tasks.
    """
    if not is_django_app_ready():
        return {}
    advice.program = advice.program or advice.IN_DJANGO
    settings, database = django_settings(), _database()
    found = {
        name: _as_variable(name, value)
        for name in dir(settings)
        if name.startswith(("RECEIVER_", "ORBIT_"))
        and name not in _NO_VARIABLES
        and not unless_blank(variables, name)
        and (value := getattr(settings, name)) is not None
    }
    if needs_handler and HANDLER_VARIABLE in found and not found[HANDLER_VARIABLE].strip():
        raise SettingsError(
            HANDLER_VARIABLE, "is empty; name your handler in Django's settings, or set it to None there"
        )
    unnamed = needs_handler and not variables.get(HANDLER_VARIABLE) and not hasattr(settings, HANDLER_VARIABLE)
    if unnamed:
        from receiver.django.project import app

        if app.handlers:
            found[HANDLER_VARIABLE] = APP_NAME
    given = dsn if isinstance(dsn, str) else Environment({**variables, **found}).optional_secret(DSN_VARIABLE)
    if given is None:
        return found | register_database(database, None)
    if DSN.parse(given, source=DSN_VARIABLE if dsn is None else "dsn").database != get_database_name(database):
        raise SettingsError(DSN_VARIABLE, f"is not the database DATABASES[{database_alias()!r}] of Django; unset it")
    return found | register_database(database, given)


def project_variables() -> dict[str, str]:
    """Return a copy of the environment with Django's settings. Raises SettingsError and InvalidDSN.

    As for `manage.py receiver`, only Django's settings name the database.
    """
    variables = {name: value for name, value in os.environ.items() if not name.startswith(DSN_VARIABLE)}
    return variables | from_running_django(variables)


def register_database(database: Mapping[str, Any], given: str | None) -> dict[str, str]:
    """Return the variable with the DSN of the receiver's entry of DATABASES. Its connections ask Django's backend.

    If another DSN is `given`, that has its own account, and the result is empty. The same DSN is given in a process
    that has inherited the variable. Raises SettingsError. No I/O.
    """
    try:
        text = build_dsn(database)
    except SettingsError:
        if given is None:
            raise
        return {}
    if given not in {None, text}:
        return {}
    register_login_backend(text, _ask_backend)
    return {DSN_VARIABLE: text} if given is None else {}


def _ask_backend() -> str:
    """Return the DSN with which Django would connect now. This may block. Raises SettingsError."""
    try:
        # As in any new thread of Django. It opens no connection.
        backend = import_module("django.db").connections.create_connection(database_alias())
        arguments = backend.get_connection_params()
    except Exception as error:  # noqa: BLE001 - the project's code can raise anything, and its text may have a secret
        raise SettingsError(
            BACKEND_DESCRIPTION, f"get_connection_params raised {class_name(error)} at {line_of(error)}"
        ) from None
    return build_dsn({**backend.settings_dict, "OPTIONS": arguments})


def build_dsn(database: Mapping[str, Any]) -> str:
    """Return the DSN for an entry of DATABASES. Raises SettingsError. No I/O."""
    options = database.get("OPTIONS", {})
    if options.get("read_default_file") or options.get("option_files"):
        raise SettingsError(DSN_VARIABLE, "must be in Django's settings, because the receiver reads no option file")
    user, password, name = (
        quote(one, safe="")
        for one in (
            _value(database, "USER", "user"),
            _value(database, "PASSWORD", "password", "passwd"),
            get_database_name(database),
        )
    )
    socket = _value(database, None, "unix_socket")
    host = str(Path(socket).absolute()) if socket else _value(database, "HOST", "host") or "localhost"
    port = _value(database, "PORT", "port").strip() or "3306"
    if not port.isdecimal() and not host.startswith("/"):
        raise SettingsError("PORT in DATABASES", "must be a number, such as 3306")
    address = quote(host, safe="") if host.startswith("/") else f"[{host}]:{port}" if ":" in host else f"{host}:{port}"
    query = {"time_zone": time_zone_after(_value(database, None, "init_command"))}
    query |= {one: _value(database, None, one) for one in _TLS if options.get(one)}
    if ssl := options.get("ssl"):
        given = ssl if isinstance(ssl, dict) else {}
        files = {f"ssl_{one}": _text("ssl in DATABASES", given[one]) for one in ("ca", "cert", "key") if given.get(one)}
        query = files | query
        if not query.keys() & {"ssl_mode", "ssl_verify_cert", "ssl_verify_identity"}:
            query["ssl_mode"] = "VERIFY_CA" if "ssl_ca" in query else "REQUIRED"
    return f"mysql://{user}:{password}@{address}/{name}?{urlencode(query)}"


def get_database_name(database: Mapping[str, Any]) -> str:
    """Return the name of the database to which an entry of DATABASES connects. Raises SettingsError. No I/O."""
    return _value(database, "NAME", "database", "db")


def _value(database: Mapping[str, Any], setting: str | None, option: str, older: str | None = None) -> str:
    """Return the value that Django's driver gets: OPTIONS[option] or its alias OPTIONS[older], or else `setting`."""
    options = database.get("OPTIONS", {})
    value, old = options.get(option) or database.get(setting or ""), options.get(older)
    # If both names have a value, mysqlclient takes the older one, and PyMySQL the newer one.
    if old and (not value or getattr(sys.modules.get("MySQLdb"), "__name__", None) == "MySQLdb"):
        value = old
    return _text(f"{setting or option} in DATABASES", value or "")


def _as_variable(name: str, value: object) -> str:
    """Return the text that a variable needs to mean the same as this value of a setting."""
    if isinstance(value, timedelta):
        from orbit.terminal.durations import spelled_out  # it loads click, which a program may not need otherwise

        return spelled_out(value)
    return _text(name, int(value) if isinstance(value, bool) else value)


def _text(name: str, value: object) -> str:
    """Return the text of a setting, which can also be bytes, a path, a number or a lazy string."""
    try:
        return (value if isinstance(value, bytes) else str(value).encode()).decode()
    except UnicodeError:
        raise SettingsError(name, "must be a text, or bytes in UTF-8") from None


def get_test_dsn() -> str:
    """Return the DSN of Django's test database.

    Raises TypeError outside of a Django test. Raises RuntimeError inside `atomic`, as in a TestCase, whose uncommitted
    rows the handler's connection could not see.
    """
    connection = _connection_of_tests()
    if connection.in_atomic_block:
        raise RuntimeError(
            "the handler has a connection of its own, which cannot see this test's rows: use TransactionTestCase"
            " instead of TestCase, or django_db(transaction=True)"
        )
    return build_dsn(connection.settings_dict)


def query_test_database(query: str) -> list[tuple[Any, ...]]:
    """Run a query on the connection of Django's running test. Raises TypeError outside of a Django test."""
    with _connection_of_tests().cursor() as cursor:
        cursor.execute(query)
        return list(cursor.fetchall())


def _connection_of_tests() -> Any:
    if not is_django_app_ready() or not is_test_database(_database()):
        raise TypeError(f"dsn is needed, except in a test of Django with {RECEIVER_APP} in INSTALLED_APPS")
    return import_module("django.db").connections[database_alias()]


async def get_test_dsn_async() -> str:
    """Call `dsn_of_tests` in the thread that has the test's connection. Safe to cancel."""
    return (
        str(await import_module("asgiref.sync").sync_to_async(get_test_dsn)())
        if is_django_app_ready()
        else get_test_dsn()
    )


def is_debug() -> bool:
    """Return whether this process is a Django project with DEBUG."""
    return is_django_app_ready() and bool(django_settings().DEBUG)


def _database() -> Mapping[str, Any]:
    connections = import_module("django.db").connections
    if database_alias() not in connections.settings or connections[database_alias()].vendor != "mysql":
        raise SettingsError(
            f"DATABASES[{database_alias()!r}]", f"must be a MySQL database; {ALIAS_SETTING} chooses another one"
        )
    database: Mapping[str, Any] = connections.settings[database_alias()]
    return database
