"""An entry of Django's DATABASES becomes the same database in a DSN."""

import sys
from pathlib import Path
from types import ModuleType

import pytest
from django.utils.functional import lazystr

from orbit.mysql.dsn import DSN, SSLMode
from orbit.runtime.settings import SettingsError
from receiver.django.config import build_dsn

PLAIN = {"NAME": "my shop", "USER": "a@b", "PASSWORD": "p/?#%:", "HOST": "db", "PORT": "3307"}


def parsed(**options):
    return DSN.parse(build_dsn({**PLAIN, "OPTIONS": options}))


def test_account_address_and_zone():
    assert parsed() == DSN((("db", 3307),), "a@b", "p/?#%:", "my shop", time_zone="DEFAULT")
    for host, address in {"": "localhost", "::1": "::1", "/run/my sql.sock": "/run/my sql.sock"}.items():
        assert DSN.parse(build_dsn(PLAIN | {"HOST": host, "PORT": ""})).hosts == ((address, 3306),)


@pytest.mark.parametrize(
    ("options", "mode", "ca"),
    [
        ({"ssl": {"ca": "/ca.pem"}}, SSLMode.VERIFY_CA, "/ca.pem"),
        ({"ssl": {"ca": "/ca.pem"}, "ssl_mode": "VERIFY_IDENTITY"}, SSLMode.VERIFY_IDENTITY, "/ca.pem"),
        ({"ssl": True}, SSLMode.REQUIRED, None),
        ({"ssl_ca": "/ca.pem", "ssl_verify_identity": True}, SSLMode.VERIFY_IDENTITY, "/ca.pem"),
    ],
)
def test_tls_is_never_lost(options, mode, ca):
    assert (parsed(**options).ssl.mode, parsed(**options).ssl.ca) == (mode, ca)


def test_an_option_file_is_refused_because_it_can_name_another_server():
    with pytest.raises(SettingsError, match="ORBIT_RECEIVER_DSN"):
        parsed(read_default_file="/etc/my.cnf")


@pytest.mark.parametrize(
    "given",
    [
        {"PASSWORD": "", "NAME": "", "OPTIONS": {"passwd": PLAIN["PASSWORD"], "db": PLAIN["NAME"]}},
        {name: value.encode() for name, value in PLAIN.items()},
        {name: lazystr(value) for name, value in PLAIN.items()},
        {"PORT": " 3307 ", "OPTIONS": {"init_command": None, "read_default_file": None, "unix_socket": None}},
    ],
)
def test_other_forms_that_the_drivers_take_mean_the_same(given):
    assert DSN.parse(build_dsn(PLAIN | given)) == parsed()


def test_files_can_be_paths():
    assert parsed(unix_socket=Path("/run/my.sock")).hosts[0][0] == "/run/my.sock"
    assert parsed(ssl={"ca": Path("/ca.pem")}).ssl.ca == "/ca.pem"


@pytest.mark.parametrize(("driver", "password"), [("MySQLdb", "older"), ("pymysql", PLAIN["PASSWORD"])])
def test_of_two_passwords_that_of_the_driver_counts(monkeypatch, driver, password):
    monkeypatch.setitem(sys.modules, "MySQLdb", ModuleType(driver))
    assert parsed(passwd="older").password == password


@pytest.mark.parametrize(("name", "value"), [("PASSWORD", b"caf\xe9"), ("PORT", "mysql")])
def test_a_value_that_cannot_be_used_is_named(name, value):
    with pytest.raises(SettingsError, match=f"{name} in DATABASES: must be"):
        build_dsn(PLAIN | {name: value})
