"""The address of a MySQL database as one line of text (DSN).

    mysql://user:password@host:3306[,host2:port2]/database[?ssl_ca=/path/ca.pem][&ssl_mode=VERIFY_CA]
                                                          [&ssl_cert=/path/cert.pem&ssl_key=/path/key.pem]

Reserved characters in the user name, password and database name are percent-encoded (RFC 3986, section 2.1). Several
hosts are the members of one replicated database. A connection uses the first one that answers and accepts writes.
A host that begins with / is a Unix socket, as in the option `unix_socket`. `dsn_forms` has the other accepted forms.

The modes are those of the MySQL client (manual 6.3.1): DISABLED, PREFERRED (the default: TLS if a server beyond
loopback offers it), REQUIRED (encrypted, but the server is not verified), VERIFY_CA (for certificates that MySQL
generates, because they have no host name), and VERIFY_IDENTITY. `ssl_ca` alone means VERIFY_IDENTITY: the certificate
and the host name are checked. `connection.tls` applies the mode.

`ssl_cert` and `ssl_key` are the client's own certificate and its key, for accounts with REQUIRE X509. They have the
names of the MySQL client's options, and turn TLS on like `ssl_ca`.

`time_zone` (`+08:00`, `Asia/Shanghai`, `SYSTEM`, or `DEFAULT` for the server's) is the zone for the statements of a
handler. Ours always use UTC. `collation`, `sql_mode` and `init_command` also apply to a handler only. A handler is
strict unless one of the last two gives it a mode.

A program that runs for months connects many times. If its DSN is in a file, each new connection takes the user and the
password that the file has then. So they can be replaced without a restart. `following` gives a DSN any other source.
"""

from __future__ import annotations

import re
from collections.abc import Callable
from dataclasses import asdict, dataclass, field, replace
from enum import StrEnum
from typing import TypeVar
from urllib.parse import quote, unquote

from orbit.mysql.dsn_forms import read_options, without_scheme
from orbit.mysql.login import Login
from orbit.network.trust import ClientCertificate

T = TypeVar("T")

DEFAULT_PORT = 3306
SERVER_ZONE = "DEFAULT"
"""As `time_zone`, the zone of the application's connections. That is the server's, unless they set one."""
_ZONE = re.compile(r"[+-]\d\d?:[0-5]\d|[A-Za-z][\w/+-]{0,63}", re.ASCII)


class InvalidDSN(ValueError):
    """The DSN is not valid. The message has the name of the setting and the reason, but no value of the DSN."""

    def __init__(self, source: str, reason: str) -> None:
        super().__init__(source, reason)
        self.source = source
        self.reason = reason

    def __str__(self) -> str:
        return f"{self.source}: {self.reason}"


class SSLMode(StrEnum):
    DISABLED = "DISABLED"
    PREFERRED = "PREFERRED"
    REQUIRED = "REQUIRED"
    VERIFY_CA = "VERIFY_CA"
    VERIFY_IDENTITY = "VERIFY_IDENTITY"

    @property
    def requires_tls(self) -> bool:
        return self not in {SSLMode.DISABLED, SSLMode.PREFERRED}


@dataclass(frozen=True, slots=True)
class SSLOptions:
    """The TLS settings of a connection. `ca` is a file with trusted certificates, or None for those of the system.

    `own` is the certificate that the client shows to the server, if any.
    """

    mode: SSLMode = SSLMode.PREFERRED
    ca: str | None = None
    own: ClientCertificate | None = None


@dataclass(frozen=True, slots=True)
class SessionOptions:
    """How the application sets up its sessions, under PyMySQL's names. Without any option, it is false."""

    collation: str | None = None
    sql_mode: str | None = None
    init_command: str | None = field(default=None, repr=False)

    def __bool__(self) -> bool:
        return self != SessionOptions()


@dataclass(frozen=True, slots=True)
class DSN:
    """Address, account and database. `str` and `repr` do not contain the password, but `render` does.

    `user` and `password` are those from the start of the program. A new connection uses those of `now` or `before`.
    """

    hosts: tuple[tuple[str, int], ...]
    user: str
    password: str = field(repr=False)
    database: str | None
    ssl: SSLOptions = SSLOptions()
    _login: Login[DSN] | None = field(default=None, repr=False, compare=False)
    time_zone: str | None = None
    session: SessionOptions = SessionOptions()

    @classmethod
    def parse(
        cls,
        text: str,
        *,
        source: str = "DSN",
        require_database: bool = True,
        again: Callable[[], str] | None = None,
    ) -> DSN:
        """Parse a DSN. `source` is the name of the setting for error messages.

        If the DSN is in a file, `again` returns its current text; see `following`. Raises InvalidDSN.
        """
        rest = _translated(without_scheme, text.strip(), source)
        if "#" in rest:
            raise InvalidDSN(source, "write # as %23")
        rest, _, query = rest.partition("?")
        authority, _, path = rest.partition("/")
        if "@" in path or "@" in query:
            raise InvalidDSN(source, "percent-encode @, / and ? in the user name, password and database")
        account, _, addresses = authority.rpartition("@")
        options = _translated(read_options, query, source)
        user, password = _user_and_password(account, options, source)
        if "unix_socket" in options:
            if not is_socket(options["unix_socket"]):
                raise InvalidDSN(source, "unix_socket must be an absolute path")
            addresses = quote(options["unix_socket"], safe="")
        dsn = cls(
            hosts=tuple(_host(address, source) for address in addresses.split(",")),
            user=user,
            password=password,
            database=_database(path, source, required=require_database),
            ssl=_ssl(options, source),
            time_zone=_time_zone(options, source),
            session=_session(options),
        )
        return dsn if again is None else dsn.following(again, source, logs_changes=True)

    def following(self, again: Callable[[], str], source: str, *, logs_changes: bool = False) -> DSN:
        """Return a copy whose connections log in with the DSN that `again` returns then.

        `again` may block. It raises ValueError with a message that has no secrets. `source` is its name in messages.
        """
        login = Login(
            lambda: DSN.parse(again(), source=source, require_database=False), source, self, logs_changes=logs_changes
        )
        return replace(self, _login=login)

    def now(self) -> DSN:
        """Return the DSN for a new connection. This blocks for at most `login.ANSWER_S`."""
        return self if self._login is None else self._logging_in_as(self._login.now())

    async def before(self, deadline: float) -> DSN:
        """Like `now`, but return before `deadline` (loop time). Safe to cancel."""
        return self if self._login is None else self._logging_in_as(await self._login.before(deadline))

    @property
    def login_problem(self) -> str:
        """Why the user and the password of a new connection may be out of date, or an empty text."""
        return "" if self._login is None else self._login.problem

    def _logging_in_as(self, current: DSN) -> DSN:
        # A source may turn TLS on together with its token, which the server then asks for as clear text.
        ssl = self.ssl if self.ssl.mode.requires_tls else current.ssl
        return replace(self, user=current.user, password=current.password, ssl=ssl)

    def with_database(self, name: str | None) -> DSN:
        """Return a copy with another database, or without one."""
        return replace(self, database=name)

    def with_host(self, host: str, port: int) -> DSN:
        """Return a copy with another address, such as that of a proxy."""
        return replace(self, hosts=((host, port),))

    def with_account(self, user: str, password: str) -> DSN:
        """Return a copy with another account."""
        return replace(self, user=user, password=password, _login=None)

    def render(self) -> str:
        """Return the DSN as text WITH its password, for the environment of a child process. `parse` can read it."""
        return self._text(quote(self.password, safe=""), self.session)

    def __str__(self) -> str:
        return self._text("***", replace(self.session, init_command=None))  # the command may have a secret

    def __repr__(self) -> str:
        return f"DSN({str(self)!r})"

    def _text(self, password: str, session: SessionOptions) -> str:
        addresses = ",".join(_address(host, port) for host, port in self.hosts)
        text = f"mysql://{quote(self.user, safe='')}:{password}@{addresses}/{quote(self.database or '', safe='')}"
        options = []
        if self.ssl.ca is not None:
            options.append(f"ssl_ca={quote(self.ssl.ca)}")
        if self.ssl.own is not None:
            options.append(f"ssl_cert={quote(self.ssl.own.certificate)}&ssl_key={quote(self.ssl.own.key)}")
        if self.ssl.mode is not SSLMode.PREFERRED:
            options.append(f"ssl_mode={self.ssl.mode}")
        if self.time_zone is not None:
            options.append(f"time_zone={quote(self.time_zone)}")
        options += [f"{name}={quote(value)}" for name, value in asdict(session).items() if value is not None]
        return text + ("?" + "&".join(options) if options else "")


def _user_and_password(text: str, options: dict[str, str], source: str) -> tuple[str, str]:
    """Return user and password, from before the @ or from the options."""
    user, password = (_decode(part, source) for part in text.partition(":")[::2])
    if (user and "user" in options) or (password and "password" in options):
        raise InvalidDSN(source, "has the user or the password both before the @ and as an option; remove one")
    if not (user := options.get("user", user)):
        raise InvalidDSN(source, "has no user; write mysql://user:password@host/database")
    return user, options.get("password", password)


def _decode(text: str, source: str) -> str:
    try:
        return unquote(text, errors="strict")
    except UnicodeDecodeError:
        # This exception contains the input, so it must not become the context of the new one.
        pass
    raise InvalidDSN(source, "a percent-encoded part is not UTF-8")


def _translated(translate: Callable[[str], T], text: str, source: str) -> T:
    try:
        return translate(text)
    except ValueError as error:
        raise InvalidDSN(source, str(error)) from None


def is_socket(host: str) -> bool:
    """Return whether a host of a DSN is the path of a Unix socket."""
    return host.startswith("/")


def _address(host: str, port: int) -> str:
    if is_socket(host):
        return quote(host, safe="")
    return f"[{host}]:{port}" if ":" in host else f"{host}:{port}"


def _host(address: str, source: str) -> tuple[str, int]:
    if is_socket(unquote(address)):
        return _decode(address, source), DEFAULT_PORT
    if address.startswith("["):
        host, bracket, port = address[1:].partition("]")
        if not bracket or (port and not port.startswith(":")):
            raise InvalidDSN(source, "write an IPv6 address as [address]:port")
        port = port[1:]
    else:
        host, _, port = address.partition(":")
    if not host:
        raise InvalidDSN(source, "has no host")
    if not port:
        return host, DEFAULT_PORT
    if not (port.isascii() and port.isdigit() and 1 <= int(port) <= 65535):
        raise InvalidDSN(source, "a port must be a number from 1 to 65535")
    return host, int(port)


def _database(path: str, source: str, *, required: bool) -> str | None:
    name = _decode(path, source)
    if not name and required:
        raise InvalidDSN(source, "has no database")
    if "/" in name or len(name) > 64:
        raise InvalidDSN(source, "the database name is not valid")
    return name or None


def _time_zone(options: dict[str, str], source: str) -> str | None:
    if "time_zone" not in options:
        return SERVER_ZONE if options.get("init_command") else None
    zone = options["time_zone"].replace(" ", "+").strip("'\"")  # a plain + means a space; Go needs the quotes
    if not _ZONE.fullmatch(zone):
        raise InvalidDSN(source, "time_zone must be an offset such as +08:00, a name such as Asia/Shanghai, or SYSTEM")
    return zone


def _session(options: dict[str, str]) -> SessionOptions:
    sql_mode = options.get("sql_mode")
    return SessionOptions(
        collation=options.get("collation") or None,
        sql_mode=None if sql_mode is None else sql_mode.strip("'\""),  # an empty mode is a choice; Go needs the quotes
        init_command=options.get("init_command") or None,
    )


def _ssl(options: dict[str, str], source: str) -> SSLOptions:
    ca = options.get("ssl_ca")
    own = None
    if "ssl_cert" in options and "ssl_key" in options:
        own = ClientCertificate(options["ssl_cert"], options["ssl_key"], ("ssl_cert", "ssl_key"))
    elif "ssl_cert" in options or "ssl_key" in options:
        raise InvalidDSN(source, "ssl_cert and ssl_key belong together; set both")
    if "ssl_mode" not in options:
        return SSLOptions(SSLMode.VERIFY_IDENTITY if ca or own else SSLMode.PREFERRED, ca, own)
    name = options["ssl_mode"]
    if name not in SSLMode.__members__:
        raise InvalidDSN(source, f"ssl_mode must be one of {', '.join(SSLMode)}")
    mode = SSLMode[name]
    if ca and mode in {SSLMode.DISABLED, SSLMode.PREFERRED, SSLMode.REQUIRED}:
        raise InvalidDSN(source, f"ssl_mode={mode} would ignore ssl_ca")
    if own and not mode.requires_tls:
        raise InvalidDSN(source, f"ssl_mode={mode} would ignore ssl_cert")
    return SSLOptions(mode, ca, own)
