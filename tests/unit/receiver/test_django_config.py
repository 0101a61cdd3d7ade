"""An entry of Django's DATABASES becomes the same database in a DSN."""

import pytest

from orbit.mysql.dsn import DSN, SSLMode
from orbit.runtime.settings import SettingsError
from receiver.django.config import dsn_of

PLAIN = {"NAME": "my shop", "USER": "a@b", "PASSWORD": "p/?#%:", "HOST": "db", "PORT": "3307"}


def parsed(**options):
    return DSN.parse(dsn_of({**PLAIN, "OPTIONS": options}))


def test_account_address_and_zone():
    assert parsed() == DSN((("db", 3307),), "a@b", "p/?#%:", "my shop", time_zone="DEFAULT")
    for host, address in {"": "localhost", "::1": "::1", "/run/my sql.sock": "/run/my sql.sock"}.items():
        assert DSN.parse(dsn_of(PLAIN | {"HOST": host, "PORT": ""})).hosts == ((address, 3306),)
    assert parsed(init_command="SET sql_mode='TRADITIONAL', time_zone = '+08:00'").time_zone == "+08:00"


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
