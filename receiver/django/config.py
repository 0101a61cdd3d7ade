"""Translate a Django project's settings into the environment variables that the receiver reads.

Django is only imported if the process already uses it, so this module also works in projects without Django.
"""

from __future__ import annotations

import sys
from datetime import timedelta
from importlib import import_module
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final
from urllib.parse import quote, urlencode

from orbit.mysql.dsn import DSN, SERVER_ZONE, SessionOptions
from orbit.runtime import advice
from orbit.runtime.settings import Environment, SettingsError, unless_blank
from orbit.runtime.variables import VARIABLES
from orbit.sdk.usercode.django import MODULE_VARIABLE
from orbit.sdk.usercode.exceptions import class_name, line_of
from orbit.sdk.usercode.named import NotFound
from receiver.core.config.logins import BACKEND_DESCRIPTION, register_login_backend
from receiver.core.handler.call import HANDLER_VARIABLE
from receiver.core.settings import DSN_VARIABLE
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

if TYPE_CHECKING:
    from collections.abc import Mapping

PROJECT_APP_NAME: Final = "receiver.django:app"

_UNEXPORTED_SETTINGS: Final = frozenset({DEFAULTS_SETTING, KEYS_SETTING})
"""These never become variables. The first is a dict. The second has the encryption keys, which every program that a
task starts would inherit.
"""
_TLS_OPTIONS: Final = (
    "ssl_ca",
    "ssl_cert",
    "ssl_key",
    "ssl_mode",
    "ssl_disabled",
    "ssl_verify_cert",
    "ssl_verify_identity",
)


def set_up_django_and_read_variables(
    variables: Mapping[str, str], *, stores_results: bool, required: bool = False
) -> dict[str, str]:
    """Set Django up for a command if the project has our Django app. Return the result of `from_running_django`.

    A command that `stores_results` raises SettingsError without a handler, because the results would be stored without
    the user's rows. A project that wants no handler says so with `RECEIVER_HANDLER = None`.

    Settings that cannot be imported are only an error if the command has no DSN without them, or if they are
    `required`.
    """
    if variables.get(MODULE_VARIABLE) and not is_django_app_ready():
        _set_up_django(variables, stores_results=stores_results, required=required)
    django_variables = from_running_django(variables, needs_handler=stores_results)
    has_handler = variables.get(HANDLER_VARIABLE) or HANDLER_VARIABLE in django_variables
    if stores_results and is_django_app_ready() and not (has_handler or hasattr(django_settings(), HANDLER_VARIABLE)):
        raise SettingsError(
            HANDLER_VARIABLE,
            "is not set, and no tasks.py has a task; name your handler in Django's settings, or set it to None there",
        )
    return django_variables


def _set_up_django(variables: Mapping[str, str], *, stores_results: bool, required: bool) -> None:
    if (folder := str(Path.cwd())) not in sys.path:
        sys.path.insert(0, folder)
    is_installed = names_handler = False
    try:
        names_handler = bool(getattr(django_settings(), HANDLER_VARIABLE, None))
        is_installed = any(app_name.startswith(RECEIVER_APP) for app_name in django_settings().INSTALLED_APPS)
        if is_installed:
            import_module("django").setup()
    except Exception as error:  # noqa: BLE001 - the project's modules can do anything
        if is_installed or required or Environment(variables).optional_secret(DSN_VARIABLE) is None:
            problem = f"Django cannot be set up: {class_name(error)} at {line_of(error)}; run: manage.py check"
            raise SettingsError(MODULE_VARIABLE, str(NotFound(problem, error))) from None
    if is_installed:
        # The commands that our messages suggest must set DJANGO_SETTINGS_MODULE, because the user may type them into a
        # shell that lacks it.
        advice.program = f"{MODULE_VARIABLE}={variables[MODULE_VARIABLE]} receiver"
    if stores_results and names_handler and not is_installed and not variables.get(HANDLER_VARIABLE):
        raise SettingsError(HANDLER_VARIABLE, f'is a setting of Django, which needs "{RECEIVER_APP}" in INSTALLED_APPS')


def from_running_django(
    variables: Mapping[str, str], dsn: object = None, *, needs_handler: bool = False
) -> dict[str, str]:
    """Return values from Django's settings for the variables that are not set. Raises SettingsError and InvalidDSN.

    `dsn` is a DSN that the caller got as an argument instead of from ORBIT_RECEIVER_DSN. Either must name the same
    database as Django's settings.

    With `needs_handler`, an empty RECEIVER_HANDLER setting is refused, because it usually comes from a forgotten
    environment variable.
    """
    if not is_django_app_ready():
        return {}
    advice.program = advice.program or advice.IN_DJANGO  # messages then suggest commands in their `manage.py` form
    settings, database = django_settings(), _get_database_settings()
    django_variables = {
        name: _to_variable_text(name, value)
        for name in dir(settings)
        if name.startswith(("RECEIVER_", "ORBIT_"))
        and name not in _UNEXPORTED_SETTINGS
        and not unless_blank(variables, name)
        and (value := getattr(settings, name)) is not None
    }
    if needs_handler and HANDLER_VARIABLE in django_variables and not django_variables[HANDLER_VARIABLE].strip():
        raise SettingsError(
            HANDLER_VARIABLE, "is empty; name your handler in Django's settings, or set it to None there"
        )
    lacks_handler = needs_handler and not variables.get(HANDLER_VARIABLE) and not hasattr(settings, HANDLER_VARIABLE)
    if lacks_handler:
        from receiver.django.project import app

        if app.handlers:
            django_variables[HANDLER_VARIABLE] = PROJECT_APP_NAME
    explicit_dsn = (
        dsn if isinstance(dsn, str) else Environment({**variables, **django_variables}).optional_secret(DSN_VARIABLE)
    )
    if explicit_dsn is None:
        return django_variables | register_database(database, None)
    if DSN.parse(explicit_dsn, source=DSN_VARIABLE if dsn is None else "dsn").database != get_database_name(database):
        raise SettingsError(DSN_VARIABLE, f"is not the database DATABASES[{database_alias()!r}] of Django; unset it")
    return django_variables | register_database(database, explicit_dsn)


def project_variables() -> dict[str, str]:
    """Return a copy of the environment with Django's settings. Raises SettingsError and InvalidDSN.

    As for `manage.py receiver`, only Django's settings name the database.
    """
    variables = {name: value for name, value in VARIABLES.items() if not name.startswith(DSN_VARIABLE)}
    return variables | from_running_django(variables)


def register_database(database: Mapping[str, Any], explicit_dsn: str | None) -> dict[str, str]:
    """Return ORBIT_RECEIVER_DSN for an entry of DATABASES, and let that DSN get its login from Django's backend.

    `explicit_dsn` is a DSN that is already configured; the result is then empty. If it differs from Django's, it has
    its own account, and the backend is not asked. If it is equal, as in a child process that has inherited the
    variable, the backend is asked. Raises SettingsError. No I/O.
    """
    try:
        django_dsn = build_dsn(database)
    except SettingsError:
        if explicit_dsn is None:
            raise
        return {}
    if explicit_dsn not in {None, django_dsn}:
        return {}
    register_login_backend(django_dsn, _build_dsn_from_backend)
    return {DSN_VARIABLE: django_dsn} if explicit_dsn is None else {}


def load_alias_dsn(alias: str) -> DSN:
    """Return the DSN for another entry of DATABASES. Raises SettingsError and InvalidDSN. No I/O."""
    database = import_module("django.db").connections.settings[alias]
    if has_option_file(database):
        raise SettingsError("OPTIONS in DATABASES", "names an option file, which the receiver does not read")
    dsn = DSN.parse(build_dsn(database), source=f"DATABASES[{alias!r}]")
    return dsn.following(lambda: _build_dsn_from_backend(alias), BACKEND_DESCRIPTION)


def _build_dsn_from_backend(alias: str | None = None) -> str:
    """Return the DSN with which Django would connect now. This may block. Raises SettingsError."""
    try:
        # Create a new backend object, as Django does for each thread. This opens no connection.
        backend = import_module("django.db").connections.create_connection(alias or database_alias())
        arguments = backend.get_connection_params()
    except Exception as error:  # noqa: BLE001 - the project's code can raise anything, and its text may have a secret
        raise SettingsError(
            BACKEND_DESCRIPTION, f"get_connection_params raised {class_name(error)} at {line_of(error)}"
        ) from None
    return build_dsn({**backend.settings_dict, "OPTIONS": arguments})


def build_dsn(database: Mapping[str, Any]) -> str:
    """Return the DSN for an entry of DATABASES. Raises SettingsError. No I/O."""
    if has_option_file(database):
        raise SettingsError(DSN_VARIABLE, "must be in Django's settings, because the receiver reads no option file")
    user = quote(_connection_parameter(database, "USER", "user"), safe="")
    password = quote(_connection_parameter(database, "PASSWORD", "password", "passwd"), safe="")
    name = quote(get_database_name(database), safe="")
    address = _dsn_address(database)
    query = _dsn_query(database)
    return f"mysql://{user}:{password}@{address}/{name}?{urlencode(query)}"


def has_option_file(database: Mapping[str, Any]) -> bool:
    options = database.get("OPTIONS", {})
    return bool(options.get("read_default_file") or options.get("option_files"))


def _dsn_address(database: Mapping[str, Any]) -> str:
    socket = _connection_parameter(database, None, "unix_socket")
    host = str(Path(socket).absolute()) if socket else _connection_parameter(database, "HOST", "host") or "localhost"
    port = _connection_parameter(database, "PORT", "port").strip() or "3306"
    if host.startswith("/"):
        return quote(host, safe="")
    if not port.isdecimal():
        raise SettingsError("PORT in DATABASES", "must be a number, such as 3306")
    is_ipv6 = ":" in host
    return f"[{host}]:{port}" if is_ipv6 else f"{host}:{port}"


def _dsn_query(database: Mapping[str, Any]) -> dict[str, str]:
    options = database.get("OPTIONS", {})
    query = {"time_zone": SERVER_ZONE}
    query |= {name: _connection_parameter(database, None, name) for name in _TLS_OPTIONS if options.get(name)}
    if ssl := options.get("ssl"):
        paths = ssl if isinstance(ssl, dict) else {}
        files = {
            f"ssl_{key}": _to_text("ssl in DATABASES", paths[key]) for key in ("ca", "cert", "key") if paths.get(key)
        }
        query = files | query
        if not query.keys() & {"ssl_mode", "ssl_verify_cert", "ssl_verify_identity"}:
            query["ssl_mode"] = "VERIFY_CA" if "ssl_ca" in query else "REQUIRED"
    return query


def get_database_name(database: Mapping[str, Any]) -> str:
    """Return the name of the database to which an entry of DATABASES connects. Raises SettingsError. No I/O."""
    return _connection_parameter(database, "NAME", "database", "db")


def get_session_options(database: Mapping[str, Any]) -> SessionOptions:
    """Return what OPTIONS says about the sessions of an entry of DATABASES. Raises SettingsError. No I/O."""
    names = ("collation", "sql_mode", "init_command")
    return SessionOptions(**{name: _connection_parameter(database, None, name) or None for name in names})


def _connection_parameter(
    database: Mapping[str, Any], setting: str | None, option: str, legacy_option: str | None = None
) -> str:
    """Return a value as Django's driver would get it: OPTIONS[option] or OPTIONS[legacy_option], or else `setting`."""
    options = database.get("OPTIONS", {})
    value, legacy_value = options.get(option) or database.get(setting or ""), options.get(legacy_option)
    # If both names have a value, mysqlclient takes the older one, and PyMySQL the newer one.
    is_mysqlclient = getattr(sys.modules.get("MySQLdb"), "__name__", None) == "MySQLdb"
    if legacy_value and (not value or is_mysqlclient):
        value = legacy_value
    return _to_text(f"{setting or option} in DATABASES", value or "")


def _to_variable_text(name: str, value: object) -> str:
    if isinstance(value, timedelta):
        from orbit.terminal.durations import spelled_out  # it loads click, which a program may not need otherwise

        return spelled_out(value)
    return _to_text(name, int(value) if isinstance(value, bool) else value)


def _to_text(name: str, value: object) -> str:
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
    connection = _get_test_connection()
    if connection.in_atomic_block:
        raise RuntimeError(
            "the handler has a connection of its own, which cannot see this test's rows: use TransactionTestCase"
            " instead of TestCase, or django_db(transaction=True)"
        )
    return build_dsn(connection.settings_dict)


def query_test_database(query: str) -> list[tuple[Any, ...]]:
    """Run a query on the connection of Django's running test. Raises TypeError outside of a Django test."""
    with _get_test_connection().cursor() as cursor:
        cursor.execute(query)
        return list(cursor.fetchall())


def _get_test_connection() -> Any:
    unmarked = (
        "this test has no access to Django's test database: mark it with pytest-django's django_db(transaction=True),"
        " or use a TransactionTestCase. Outside a test of Django, pass dsn"
    )
    if not is_django_app_ready():
        raise TypeError(f"dsn is needed, except in a test of Django with {RECEIVER_APP} in INSTALLED_APPS")
    if not is_test_database(_get_database_settings()):
        raise TypeError(unmarked)
    connection = import_module("django.db").connections[database_alias()]
    was_closed = connection.connection is None
    try:
        connection.ensure_connection()
    except RuntimeError as error:  # another test has set the database up, but pytest-django blocks it for this one
        raise TypeError(unmarked) from error
    if was_closed:
        connection.close()  # nobody else would, in the thread of an async test
    return connection


async def get_test_dsn_async() -> str:
    """Call `get_test_dsn` in the thread that has the test's connection. Safe to cancel."""
    if not is_django_app_ready():
        return get_test_dsn()  # raises TypeError
    return str(await import_module("asgiref.sync").sync_to_async(get_test_dsn)())


def is_debug() -> bool:
    return is_django_app_ready() and bool(django_settings().DEBUG)


def _get_database_settings() -> Mapping[str, Any]:
    """Raises SettingsError unless the receiver's database is MySQL."""
    connections = import_module("django.db").connections
    if database_alias() not in connections.settings or connections[database_alias()].vendor != "mysql":
        raise SettingsError(
            f"DATABASES[{database_alias()!r}]", f"must be a MySQL database; {ALIAS_SETTING} chooses another one"
        )
    database: Mapping[str, Any] = connections.settings[database_alias()]
    return database
