"""Read and validate the receiver's settings, before any connection is opened.

The settings are environment variables, which docs/reference/receiver.md lists. Each loader takes them as the mapping
`variables`, so that a caller can add values from Django or Celery first.

The functions raise SettingsError, InvalidDSN or InvalidConfiguration. The messages name the variable, but not its
value.
"""

from __future__ import annotations

from dataclasses import dataclass, field
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final, Literal

from orbit.mysql.allowance import Allowance
from orbit.mysql.dsn import DSN, InvalidDSN
from orbit.mysql.times import LaneTimes
from orbit.protocol.errors import InvalidValue
from orbit.protocol.json.typed import typed_id
from orbit.protocol.json.values import parse_name
from orbit.runtime.settings import Environment, SettingsError
from orbit.sdk import Credentials, InvalidConfiguration
from orbit.sdk.http.endpoint import Endpoint
from orbit.sdk.usercode.exceptions import wants_details
from orbit.sdk.usercode.named import is_in_file, name_by_file
from receiver.core.config import names
from receiver.core.config.connections import (
    check_connection_limit,
    count_node_connections,
    load_max_connections,
    make_allowance,
)
from receiver.core.config.logins import load_dsn as load_dsn  # noqa: PLC0414 - exported
from receiver.core.config.names import DSN_VARIABLE as DSN_VARIABLE  # noqa: PLC0414 - exported
from receiver.core.config.retention import (
    EMBEDDED_RETENTION,
    MESSAGES_VARIABLE,
    RETENTION_VARIABLE,
    Retention,
    parse_message_retention,
    parse_retention,
)
from receiver.core.handler.call import HANDLER_VARIABLE, Handler, OnResult, load_handler, why_not_a_handler
from receiver.core.handler.function import is_handler_named
from receiver.core.handler.mistakes import ACCEPT_VARIABLE, Mistakes
from receiver.core.handler.router import Router
from receiver.core.inbox.outcome import TIMEOUT_VARIABLE
from receiver.core.inbox.store import LONGEST_CALL_S, STORE_TIMEOUT_S
from receiver.core.records.schema import CONSUMER_NAME_LENGTH
from receiver.features import as_handler, has_result_functions

if TYPE_CHECKING:
    from collections.abc import Mapping
    from datetime import timedelta

PRUNE_DSN_VARIABLE: Final = "ORBIT_RECEIVER_PRUNE_DSN"
URL_VARIABLE: Final = "ORBIT_URL"
SEPARATE_ORBIT_VARIABLES: Final = (
    *(URL_VARIABLE, "ORBIT_CREDENTIALS_FILE", "ORBIT_TOKEN", "ORBIT_TOKEN_FILE", "ORBIT_QUEUE_ID"),
    *("ORBIT_CLIENT_CERT_FILE", "ORBIT_CLIENT_KEY_FILE"),
)
"""The variables that only a separate Orbit needs."""
SAME_HANDLER_VARIABLE: Final = "RECEIVER_ACCEPT_SAME_HANDLER"
ANY_ORDER_VARIABLE: Final = "RECEIVER_ACCEPT_ANY_ORDER"
EMBEDDED_VARIABLE: Final = "_RECEIVER_EMBEDDED"
"""An internal marker, not a user's setting. `receiver.embedded.access` adds it when Orbit is embedded."""

DEFAULT_NAME: Final = names.DEFAULT_NAME
UNNAMED_HANDLER: Final = "the start of your Receiver"
"""Replaces the name of a handler that was passed to `Receiver` and cannot be imported by any name. Messages then send
the user to the place in the program that starts the `Receiver`."""

MAX_TRANSACTIONS: Final = 4
"""How many transactions run at once, if there are enough connections."""
MAX_SPARE_TRANSACTIONS: Final = 2
"""How many more may be open whose calls have returned. The fence and COMMIT take about a third of a short call's."""

SETTINGS_ERRORS: Final = (SettingsError, InvalidDSN, InvalidConfiguration)
"""The exceptions that mean a wrong setting. When one is raised, the command has not changed anything yet."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Settings:
    """The settings that lead to the database and to Orbit. The repr contains no password and no token."""

    dsn: DSN
    consumer_name: str
    """RECEIVER_NAME, under which the results are stored."""
    url: str
    credentials: Credentials
    embedded: bool = False
    inbox_only: bool = False
    """Whether the account has only the two tables of `schema.sql`. The start decides that; see `setup.tables`."""

    @property
    def scope(self) -> dict[str, str]:
        """The column values that select this receiver's rows in the tables."""
        return {"consumer_name": self.consumer_name, "queue_id": self.credentials.queue_id}


@dataclass(frozen=True, slots=True, kw_only=True)
class ConsumeSettings(Settings):
    """The settings of a receiver that stores results, as `receiver consume` and `receiver work` do."""

    subscription_id: str
    """If this is not configured, it is empty until `subscribe.with_subscription` has asked Orbit."""
    handler: OnResult | None = None
    handler_name: str = ""
    """`package.module:name`, else `/path/of/script.py:name`, else UNNAMED_HANDLER. It is empty without a handler."""
    accepts_same_handler: bool = False
    """Whether another name on this queue and database is meant to have the handler too."""
    auto_replay: bool | None = None
    """RECEIVER_AUTO_REPLAY, or None if it is not set."""
    batch_size: int | None = None
    """The most results in a transaction, or None if the user has set no limit."""
    accepts_any_order: bool = False
    """Whether several processes may call the handler at once, so that its calls have no order."""
    call_timeout_s: float = STORE_TIMEOUT_S
    """The time for a transaction with a call."""
    chosen_retention: Retention | Literal["off"] | None = None
    """What the user has set, or None."""
    chosen_message_retention: timedelta | Literal["off"] | None = None
    """What the user has set, or None."""
    slots: int = 0
    """How many tasks this process runs at once. Each may open a connection. Only `receiver work` sets this."""
    mistakes: Mistakes = field(default_factory=Mistakes, compare=False, repr=False)
    allowance: Allowance = field(default_factory=Allowance, compare=False, repr=False)
    """The connection limit that a running receiver shares between storing events, its web page and replays.
    `allowance.most` is the number, which excludes the connections of an embedded node."""
    max_connections: int | None = None
    """The limit that the user has chosen. It includes the connections of an embedded node."""

    @property
    def node_connections(self) -> int:
        """The connection limit of this process's embedded node, or 0 without one."""
        return count_node_connections(self.max_connections) if self.embedded else 0

    @property
    def transactions(self) -> int:
        """How many transactions run at once: MAX_TRANSACTIONS, but at most half of the allowed connections.

        Each also needs a connection for reading. With fewer, readers and writers would keep closing each other's.
        """
        return min(MAX_TRANSACTIONS, self.allowance.most // 2)

    @property
    def spare_transactions(self) -> int:
        """How many more can be finishing; see `InboxQueue`."""
        return min(MAX_SPARE_TRANSACTIONS, self.allowance.most // 2 - self.transactions)

    @property
    def has_functions(self) -> bool:
        """Whether a function of the user gets results."""
        return has_result_functions(self.handler)

    @property
    def in_order(self) -> bool:
        """Whether only one process is active, and applies the results in Orbit's order."""
        return self.has_functions and not self.accepts_any_order

    @property
    def lane_times(self) -> LaneTimes:
        """For the lanes on which the handler is called."""
        return LaneTimes(work_s=self.call_timeout_s)

    @property
    def store_arguments(self) -> dict[str, Any]:
        """The keyword arguments for an inbox `Store`. Every Store gets the handler, because any may commit an event."""
        # The keys of the tasks that the handler submits are derived from the subscription's id, and must be the same in
        # a replay. Unlike the receiver's name, that id survives a rename and a lost database.
        handler = None if self.handler is None else Handler(self.handler, self.mistakes, self.subscription_id)
        return {**self.scope, "on_result": handler}

    @property
    def retention(self) -> Retention | None:
        """How long `receiver work` keeps tasks, or None if it removes nothing."""
        if self.chosen_retention is None:
            return EMBEDDED_RETENTION if self.embedded else None
        return None if self.chosen_retention == "off" else self.chosen_retention

    @property
    def message_retention(self) -> timedelta | None:
        """How long `receiver work` keeps the messages of `first_time`, or None if it removes none."""
        return None if self.chosen_message_retention == "off" else self.chosen_message_retention

    @property
    def replays_automatically(self) -> bool:
        """Whether the receiver replays lost events by itself.

        With a handler, the default is no: the handler's tables may still have the rows, which a replay would double.
        """
        return self.handler is None if self.auto_replay is None else self.auto_replay


def load_prune_dsn(variables: Mapping[str, str]) -> DSN | None:
    """Read the DSN of the account that may delete rows, or return None if there is none."""
    name, environment = PRUNE_DSN_VARIABLE, Environment(variables)
    text = environment.optional_secret(name)
    return None if text is None else DSN.parse(text, source=name, again=environment.again(name))


def check_orbit_is_named(variables: Mapping[str, str]) -> None:
    """Raise SettingsError, with the next step to take, if there is neither an embedded nor a separate Orbit."""
    environment = Environment(variables)
    if not any(map(environment.optional, SEPARATE_ORBIT_VARIABLES)):
        load_dsn(variables)  # a missing or wrong DSN is reported first
        raise SettingsError(
            URL_VARIABLE,
            "is not set, and the database has no embedded Orbit; to create one, run: receiver init --embedded",
        )


def load_settings(variables: Mapping[str, str]) -> Settings:
    """Read the settings that lead to the database and to Orbit."""
    check_orbit_is_named(variables)
    return Settings(
        url=_load_url(variables),
        dsn=load_dsn(variables),
        consumer_name=_load_consumer_name(variables),
        credentials=Credentials.from_environment(variables),
        embedded=EMBEDDED_VARIABLE in variables,
    )


def load_consume_settings(variables: Mapping[str, str]) -> ConsumeSettings:
    """Read all settings of a receiver that stores results. This imports the handler."""
    settings = load_settings(variables)
    wants_details(variables)  # only validates the variable that switches tracebacks on
    return ConsumeSettings(
        dsn=settings.dsn,
        consumer_name=settings.consumer_name,
        url=settings.url,
        credentials=settings.credentials,
        embedded=settings.embedded,
        subscription_id=_load_subscription_id(variables),
        handler=(handler := _load_handler(variables)),
        handler_name=_find_handler_name(handler, variables),
        accepts_same_handler=_load_accepts_same_handler(variables),
        auto_replay=_load_auto_replay(variables),
        batch_size=load_batch_size(variables),
        accepts_any_order=_load_accepts_any_order(variables),
        call_timeout_s=load_call_timeout(variables),
        mistakes=load_mistakes(variables),
        max_connections=(limit := load_max_connections(variables)),
        allowance=make_allowance(limit, embedded=settings.embedded),
        chosen_retention=_load_retention(variables),
        chosen_message_retention=_load_message_retention(variables),
    )


def load_mistakes(variables: Mapping[str, str]) -> Mistakes:
    """Return a new collector of the handler's mistakes, configured by RECEIVER_ACCEPT_OUTSIDE_WRITES."""
    return Mistakes(accept_outside_writes=bool(_load_flag(variables, ACCEPT_VARIABLE)))


def settings_from_arguments(
    variables: Mapping[str, str],
    handler: OnResult | None,
    credentials: Credentials | None,
    *,
    dsn: str | None,
    url: str | None,
    subscription_id: str | None,
    name: str | None,
    max_connections: int | None,
) -> ConsumeSettings:
    """Check the arguments of a `Receiver`, and read the variables of those that are None.

    Raises only InvalidConfiguration, which names the argument or the variable.
    """
    for argument, value in {"dsn": dsn, "url": url, "subscription_id": subscription_id, "name": name}.items():
        _check_type(argument, value, str)
    _check_type("credentials", credentials, Credentials)
    wants_details()  # only validates the variable that switches tracebacks on
    try:
        if url is not None:
            Endpoint.parse(url, source="url")
        handler = _load_handler(variables) if handler is None else check_handler(handler)
        return ConsumeSettings(
            handler=handler,
            handler_name=_find_handler_name(handler, variables),
            accepts_same_handler=_load_accepts_same_handler(variables),
            auto_replay=_load_auto_replay(variables),
            batch_size=load_batch_size(variables),
            accepts_any_order=_load_accepts_any_order(variables),
            call_timeout_s=load_call_timeout(variables),
            mistakes=load_mistakes(variables),
            max_connections=(
                limit := load_max_connections(variables)
                if max_connections is None
                else check_connection_limit(max_connections, "max_connections")
            ),
            allowance=Allowance(limit),
            dsn=load_dsn(variables) if dsn is None else DSN.parse(dsn, source="dsn"),
            url=_load_url(variables) if url is None else url,
            credentials=credentials or Credentials.from_environment(variables),
            subscription_id=(
                _load_subscription_id(variables)
                if subscription_id is None
                else typed_id(subscription_id, "subscription_id")
            ),
            consumer_name=(
                _load_consumer_name(variables)
                if name is None
                else parse_name(name, "name", max_length=CONSUMER_NAME_LENGTH)
            ),
        )
    except (SettingsError, InvalidDSN, InvalidValue) as error:
        raise InvalidConfiguration(str(error)) from None


def check_handler(handler: OnResult) -> OnResult:
    """Return a handler that was given as an argument. Raises InvalidConfiguration if it cannot be a handler."""
    if problem := why_not_a_handler(handler := as_handler(handler)):
        raise InvalidConfiguration(f"handler: {problem}")
    if isinstance(handler, Router):
        handler.discover()  # an App imports the modules that define its tasks
    return handler


def _check_type(argument: str, value: object, expected_type: type) -> None:
    if value is not None and not isinstance(value, expected_type):
        raise InvalidConfiguration(f"{argument}: must be a {expected_type.__name__}, not a {type(value).__name__}")


def find_wrong_settings(variables: Mapping[str, str]) -> dict[str, str]:
    """Return the error message of each wrong setting, mapped to advice. `receiver doctor` lists them all at once."""
    advice_by_loader = {
        load_dsn: "set it to mysql://user:password@host:port/database",
        _load_url: (
            "set it to the address of Orbit, such as https://orbit.example.com; or run: receiver init --embedded"
        ),
        Credentials.from_environment: "set it to what the operator of Orbit gave you; see docs/credentials.md",
        _load_subscription_id: "run: receiver init --subscribe",
    }
    advice_by_message = {}
    other_loaders = (
        _load_consumer_name,
        _load_handler,
        _load_accepts_same_handler,
        wants_details,
        _load_auto_replay,
        load_batch_size,
        _load_accepts_any_order,
        load_call_timeout,
        load_mistakes,
        load_max_connections,
        _load_retention,
        _load_message_retention,
    )
    for loader in (*advice_by_loader, *other_loaders):
        try:
            loader(variables)
        except SETTINGS_ERRORS as error:
            advice_by_message[str(error)] = advice_by_loader.get(
                loader, "correct it; docs/reference/receiver.md lists all variables"
            )
    return advice_by_message


def check_optional_settings(variables: Mapping[str, str]) -> None:
    """Validate all settings except the handler and those that lead to the database and to Orbit."""
    for loader in (
        _load_consumer_name,
        _load_subscription_id,
        _load_accepts_same_handler,
        wants_details,
        _load_auto_replay,
        load_batch_size,
        _load_accepts_any_order,
        load_call_timeout,
        load_mistakes,
        load_max_connections,
        _load_retention,
        _load_message_retention,
    ):
        loader(variables)


def _load_url(variables: Mapping[str, str]) -> str:
    url = Environment(variables).text(URL_VARIABLE)
    Endpoint.parse(url, source=URL_VARIABLE)
    return url


def _load_handler(variables: Mapping[str, str]) -> OnResult | None:
    name = Environment(variables).optional(HANDLER_VARIABLE)
    return None if name is None else load_handler(name)


def _find_handler_name(handler: OnResult | None, variables: Mapping[str, str]) -> str:
    """Return the value for `ConsumeSettings.handler_name`.

    `__qualname__` alone is not enough, because functions with the same decorator can all have the name of its wrapper.
    """
    configured_name = Environment(variables).optional(HANDLER_VARIABLE)
    if handler is None:
        return ""
    qualified_name = f"{getattr(handler, '__module__', '')}:{getattr(handler, '__qualname__', '')}"
    # Without its prefix, the name of a function in the main script resolves to nothing. All scripts would share it.
    for name in (configured_name, qualified_name.removeprefix("__main__")):
        if name and is_handler_named(handler, name):
            return name
    if configured_name and is_in_file(handler, configured_name):
        return configured_name
    return name_by_file(handler) or UNNAMED_HANDLER


def is_import_name(handler_name: str) -> bool:
    """Whether a `handler_name` is the same on each machine and after each deploy, unlike the path of a script."""
    return handler_name != UNNAMED_HANDLER and not Path(handler_name).is_absolute()


def _load_accepts_same_handler(variables: Mapping[str, str]) -> bool:
    return bool(_load_flag(variables, SAME_HANDLER_VARIABLE))


def _load_auto_replay(variables: Mapping[str, str]) -> bool | None:
    return _load_flag(variables, "RECEIVER_AUTO_REPLAY")


def load_batch_size(variables: Mapping[str, str]) -> int | None:
    """Read RECEIVER_BATCH_SIZE, or return None if it is not set."""
    name = "RECEIVER_BATCH_SIZE"
    text = Environment(variables).optional(name)
    if text is None:
        return None
    if not text.isdecimal() or len(text) > 6 or int(text) == 0:
        raise SettingsError(name, "must be a whole number from 1 to 999999")
    return int(text)


def _load_accepts_any_order(variables: Mapping[str, str]) -> bool:
    return bool(_load_flag(variables, ANY_ORDER_VARIABLE))


def load_call_timeout(variables: Mapping[str, str]) -> float:
    """Read RECEIVER_CALL_TIMEOUT, in seconds."""
    text = Environment(variables).optional(TIMEOUT_VARIABLE)
    if text is None:
        return STORE_TIMEOUT_S
    if not text.isdecimal() or len(text) > 3 or not STORE_TIMEOUT_S <= int(text) <= LONGEST_CALL_S:
        raise SettingsError(
            TIMEOUT_VARIABLE, f"must be a whole number of seconds from {STORE_TIMEOUT_S:.0f} to {LONGEST_CALL_S}"
        )
    return int(text)


def _load_retention(variables: Mapping[str, str]) -> Retention | Literal["off"] | None:
    text = Environment(variables).optional(RETENTION_VARIABLE)
    return None if text is None else parse_retention(text)


def _load_message_retention(variables: Mapping[str, str]) -> timedelta | Literal["off"] | None:
    text = Environment(variables).optional(MESSAGES_VARIABLE)
    return None if text is None else parse_message_retention(text)


def _load_flag(variables: Mapping[str, str], name: str) -> bool | None:
    value = Environment(variables).optional(name)
    if value not in {None, "0", "1"}:
        raise SettingsError(name, "must be 0 or 1")
    return None if value is None else value == "1"


def _load_consumer_name(variables: Mapping[str, str]) -> str:
    name = Environment(variables).text("RECEIVER_NAME", DEFAULT_NAME)
    try:
        return parse_name(name, "name", max_length=CONSUMER_NAME_LENGTH)
    except InvalidValue as error:
        raise SettingsError("RECEIVER_NAME", error.reason) from None


def _load_subscription_id(variables: Mapping[str, str]) -> str:
    text = Environment(variables).optional("ORBIT_SUBSCRIPTION_ID")
    try:
        return "" if text is None else typed_id(text, "id")
    except InvalidValue as error:
        raise SettingsError("ORBIT_SUBSCRIPTION_ID", error.reason) from None
