"""Translate the DSNs of SQLAlchemy, JDBC, the MySQL client and Go's driver into our form. No I/O.

Errors are ValueErrors. They can have the name of an option, but never a value.
"""

from __future__ import annotations

import re
from typing import Final
from urllib.parse import quote, unquote_plus

_SCHEME: Final = re.compile(r"(?:jdbc:)?mysql(?:\+\w+)?://", re.IGNORECASE)
_GO_ADDRESS: Final = r"(?:tcp[46]?|unix)?\((?P<address>[^()]*)\)"
_GO: Final = re.compile(rf"(?P<user>[^:]*)(?::(?P<password>.*))?@(?:{_GO_ADDRESS}|tcp)?(?P<rest>/[^@]*)")
_ADDRESS_IN_URL: Final = re.compile(rf"(?<=@){_GO_ADDRESS}(?=(?:/[^@]*)?$)")


def _key(name: str) -> str:
    return re.sub("[-_]", "", name).lower()


_SESSION: Final = ("collation", "sql_mode", "init_command")
_OURS: Final = ("ssl_ca", "ssl_cert", "ssl_key", "ssl_mode", "time_zone", "unix_socket", *_SESSION)
_SWITCHES: Final = {
    # The ssl_mode that "on" and "off" mean.
    "tls": ("VERIFY_IDENTITY", "DISABLED"),
    "ssl": ("VERIFY_IDENTITY", "DISABLED"),
    "ssl_disabled": ("DISABLED", None),
    "ssl_verify_identity": ("VERIFY_IDENTITY", "VERIFY_CA"),
    "ssl_check_hostname": ("VERIFY_IDENTITY", "VERIFY_CA"),
    "ssl_verify_cert": ("VERIFY_CA", "REQUIRED"),
}
_NAMES: Final = {_key(name): name for name in (*_OURS, *_SWITCHES, "charset", "user", "password")} | {
    "username": "user",
    "characterencoding": "charset",
    "socket": "unix_socket",
    "defaultcharacterset": "charset",
}
# They tune another driver. Each connection has its own deadlines, transactions and conversions.
_IGNORED: Final = re.compile(
    "(connect|connection|read|write)?timeout|compress(ion)?|autocommit|useunicode|usepure|binaryprefix"
    "|buffered|localinfile|programname|getserverpublickey|authplugin|connectionattributes|maxallowedpacket|parsetime"
    "|loc|timetruncate|tinyint1isbool|interpolateparams|multistatements|clientfoundrows|columnswithalias"
    "|checkconnliveness|rejectreadonly|allow(native|old|cleartext)passwords|allowallfiles|(tx|transaction)isolation"
    "|allowpublickeyretrieval"
)
_MAY_BE_EMPTY: Final = frozenset({"password", *_SESSION})
_ON: Final = frozenset({"1", "true", "yes", "on"})
_OFF: Final = frozenset({"0", "false", "no", "off"})


def without_scheme(text: str) -> str:
    """Return what follows `mysql://` in our form. The path of a socket becomes a percent-encoded host."""
    if scheme := _SCHEME.match(text):
        return _ADDRESS_IN_URL.sub(_address, text[scheme.end() :])
    go = _GO.fullmatch(text)
    if go is None or (go["address"] is None and "://" in text):
        raise ValueError("must start with mysql://, or have the form user:password@tcp(host:port)/database")
    # Go takes user and password as they are written.
    user, password = (quote(go[part] or "", safe="", errors="surrogateescape") for part in ("user", "password"))
    return f"{user}:{password}@{_address(go)}{go['rest']}"


def _address(found: re.Match[str]) -> str:
    address = found["address"] or ":3306"
    if address.startswith("/"):
        return quote(address, safe="")
    return f"127.0.0.1{address}" if address.startswith(":") else address


def read_options(query: str) -> dict[str, str]:
    """Return the options under our names."""
    options: dict[str, str] = {}
    for position, pair in enumerate(filter(None, query.split("&")), 1):
        written, _, value = map(unquote_plus, pair.partition("="))
        if _IGNORED.fullmatch(_key(written)):
            continue
        name = _NAMES.get(_key(written))
        if name is None:
            # After a password with an & in it, this is the rest of the password.
            shown = "password" not in options and re.fullmatch(r"[\w.-]{1,64}", written, re.ASCII)
            which = written if shown else f"number {position}"
            raise ValueError(f"the option {which} is unknown; there are {', '.join(_OURS)}")
        if name in options or not (value or name in _MAY_BE_EMPTY):
            raise ValueError(f"{written} is empty or given twice")
        if "\N{REPLACEMENT CHARACTER}" in value:
            raise ValueError(f"{written} is not UTF-8")
        options[name] = value
    if _key(options.pop("charset", "utf8").partition(",")[0]) not in {"utf8", "utf8mb3", "utf8mb4"}:
        raise ValueError("charset must be utf8mb4")
    if mode := _ssl_mode(options):
        options["ssl_mode"] = mode
    return options


def _ssl_mode(options: dict[str, str]) -> str | None:
    modes = {name: mode for name in _SWITCHES if name in options and (mode := _switch(name, options[name].lower()))}
    if "ssl_mode" in options:
        modes["ssl_mode"] = options["ssl_mode"].upper().replace("-", "_")
    chosen = set(modes.values())
    if modes.get("ssl_verify_cert") == "VERIFY_CA" and "VERIFY_IDENTITY" in chosen:
        chosen.remove("VERIFY_CA")  # the stronger check includes it
    elif modes.get("ssl_verify_cert") == "REQUIRED" and "ssl_mode" not in modes:
        chosen.discard("VERIFY_CA")  # both checks are off
    if len(chosen) > 1:
        raise ValueError(f"{' and '.join(modes)} contradict each other; use only ssl_mode")
    return next(iter(chosen), None)


def _switch(name: str, value: str) -> str | None:
    if value in _ON | _OFF:
        return _SWITCHES[name][value in _OFF]
    if name == "tls" and value in {"skip-verify", "preferred"}:
        return "REQUIRED" if value == "skip-verify" else "PREFERRED"
    raise ValueError(f"{name} must be true or false; for your own certificates, use ssl_ca")
