"""Reading and writing DSNs; what is wrong is said without quoting it."""

from __future__ import annotations

import pytest

from orbit.mysql.dsn import DSN, InvalidDSN, SSLMode, SSLOptions

FORMS = "must start with mysql://, or have the form user:password@tcp(host:port)/database"
OPTIONS = "there are ssl_ca, ssl_cert, ssl_key, ssl_mode, time_zone, unix_socket, collation, sql_mode, init_command"


@pytest.mark.parametrize(
    ("clean", "forms"),
    {
        "u:p@h/d": [
            "mysql+pymysql://u:p@h/d?charset=utf8mb4&connect_timeout=3&",
            "mysql://u:p@tcp(h)/d",
        ],
        "u:p@h/d?ssl_mode=DISABLED": [
            "MySQL+aiomysql://u:p@h/d?ssl_disabled=True",
            "u:p@tcp(h:3306)/d?parseTime=true&loc=Asia%2FShanghai&charset=utf8mb4,utf8&tls=false",
        ],
        "u:p@127.0.0.1/d": ["u:p@/d", "u:p@tcp(:3306)/d"],
        "u:%40%3A%2F%2F%3F%23%2541%E4%BD%A0@[::1]:1/d": ["u:@://?#%41你@tcp([::1]:1)/d"],
        "u:p%40%28x%29@h/d": ["mysql://u:p@(x)@h/d"],
        "u:p@h/d?ssl_mode=REQUIRED": ["mysql://u:p@h/d?ssl-mode=REQUIRED", "u:p@tcp(h)/d?tls=skip-verify"],
        "u:p@h/d?ssl_mode=VERIFY_IDENTITY": [
            "u:p@tcp(h)/d?tls=true",
            "mysql://u:p@h/d?ssl_verify_cert=true&ssl_verify_identity=true",
        ],
        "u:p@h/d?ssl_ca=/a&ssl_mode=VERIFY_CA": ["mysql://u:p@h/d?ssl-ca=/a&ssl_check_hostname=false"],
        "u:p@h/d?time_zone=+08:00": ["u:p@tcp(h)/d?time_zone=%27%2B08:00%27"],
        "u:p@/d?unix_socket=/run/s": [
            "u:p@unix(/run/s)/d",
            "mysql://u:p@localhost/d?socket=%2Frun%2Fs",
            "mysql://u:p@(/run/s)/d",
        ],
    }.items(),
)
def test_forms_of_other_programs_mean_the_same(clean: str, forms: list[str]) -> None:
    dsn = DSN.parse(f"mysql://{clean}")
    assert {DSN.parse(form) for form in (*forms, dsn.render())} == {dsn}


def test_all_parts_are_read() -> None:
    dsn = DSN.parse("mysql://ann:s%40c%2Fr%3At@db.example:3307/inbox")
    assert dsn == DSN(hosts=(("db.example", 3307),), user="ann", password="s@c/r:t", database="inbox", ssl=SSLOptions())


@pytest.mark.parametrize(
    ("text", "hosts"),
    [
        ("mysql://u:p@h/d", (("h", 3306),)),
        ("mysql://u:p@h:1/d", (("h", 1),)),
        ("mysql://u:p@a:1,b,c:65535/d", (("a", 1), ("b", 3306), ("c", 65535))),
        ("mysql://u:p@[::1]:3307,[fe80::2]/d", (("::1", 3307), ("fe80::2", 3306))),
    ],
)
def test_hosts_are_read_in_order(text: str, hosts: tuple[tuple[str, int], ...]) -> None:
    assert DSN.parse(text).hosts == hosts


@pytest.mark.parametrize(
    ("query", "ssl"),
    [
        ("", SSLOptions(SSLMode.PREFERRED, None)),
        ("?tls=preferred", SSLOptions(SSLMode.PREFERRED, None)),
        ("?ssl_ca=/etc/ca.pem", SSLOptions(SSLMode.VERIFY_IDENTITY, "/etc/ca.pem")),
        ("?ssl_ca=/etc/ca.pem&ssl_mode=verify-ca", SSLOptions(SSLMode.VERIFY_CA, "/etc/ca.pem")),
        ("?ssl_mode=VERIFY_IDENTITY", SSLOptions(SSLMode.VERIFY_IDENTITY, None)),
        ("?ssl_mode=required", SSLOptions(SSLMode.REQUIRED, None)),
        ("?ssl_mode=DISABLED", SSLOptions(SSLMode.DISABLED, None)),
    ],
)
def test_tls_options_are_read(query: str, ssl: SSLOptions) -> None:
    assert DSN.parse(f"mysql://u:p@h/d{query}").ssl == ssl


@pytest.mark.parametrize(
    ("text", "reason"),
    [
        ("", FORMS),
        ("u:p@h/d", FORMS),
        ("postgres://u:p@h/d", FORMS),
        ("mysql://h/d", "has no user; write mysql://user:password@host/database"),
        ("mysql://:p@h/d", "has no user; write mysql://user:password@host/database"),
        ("mysql://u:p@/d", "has no host"),
        ("mysql://u:p@a,,b/d", "has no host"),
        ("mysql://u:p@h", "has no database"),
        ("mysql://u:p@h/", "has no database"),
        ("mysql://u:p@h/a%2Fb", "the database name is not valid"),
        (f"mysql://u:p@h/{'d' * 65}", "the database name is not valid"),
        ("mysql://u:p@h:0/d", "a port must be a number from 1 to 65535"),
        ("mysql://u:p@h:65536/d", "a port must be a number from 1 to 65535"),
        ("mysql://u:p@h:x/d", "a port must be a number from 1 to 65535"),
        ("mysql://u:p@h:٣/d", "a port must be a number from 1 to 65535"),
        ("mysql://u:p@[::1/d", "write an IPv6 address as [address]:port"),
        ("mysql://u:p@[::1]3306/d", "write an IPv6 address as [address]:port"),
        ("mysql://u:s/ecret@h/d", "percent-encode @, / and ? in the user name, password and database"),
        ("mysql://u:s?ecret@h/d", "percent-encode @, / and ? in the user name, password and database"),
        ("mysql://u:s#ecret@h/d", "write # as %23"),
        ("mysql://u:%ff@h/d", "a percent-encoded part is not UTF-8"),
        ("mysql://u:p@h/d?ssl_cert=c.pem", "ssl_cert and ssl_key belong together; set both"),
        ("mysql://u:p@h/d?ssl_cert=c&ssl_key=k&ssl_mode=DISABLED", "ssl_mode=DISABLED would ignore ssl_cert"),
        ("mysql://u:p@h/d?charset=latin1", "charset must be utf8mb4"),
        ("mysql://u:p@h/d?passwd=secret", f"the option passwd is unknown; {OPTIONS}"),
        ("mysql://u:p@h/d?tls=1&%1B=1", f"the option number 2 is unknown; {OPTIONS}"),
        ("mysql://u:p@h/d?tls=true&ssl_mode=DISABLED", "tls and ssl_mode contradict each other; use only ssl_mode"),
        ("u:p@tcp(h)/d?tls=custom", "tls must be true or false; for your own certificates, use ssl_ca"),
        ("mysql://u:p@/d?socket=s", "unix_socket must be an absolute path"),
        ("mysql://u:p@h/d?ssl_ca=", "ssl_ca is empty or given twice"),
        ("mysql://u:p@h/d?ssl_ca=/a&ssl_ca=/b", "ssl_ca is empty or given twice"),
        (
            "mysql://u:p@h/d?ssl_mode=off",
            "ssl_mode must be one of DISABLED, PREFERRED, REQUIRED, VERIFY_CA, VERIFY_IDENTITY",
        ),
        ("mysql://u:p@h/d?ssl_ca=/a&ssl_mode=PREFERRED", "ssl_mode=PREFERRED would ignore ssl_ca"),
        ("mysql://u:p@h/d?ssl_cert=c&ssl_key=k&ssl_mode=PREFERRED", "ssl_mode=PREFERRED would ignore ssl_cert"),
        ("mysql://u:p@h/d?ssl_ca=/a&ssl_mode=DISABLED", "ssl_mode=DISABLED would ignore ssl_ca"),
        ("mysql://u:p@h/d?ssl_ca=/a&ssl_mode=REQUIRED", "ssl_mode=REQUIRED would ignore ssl_ca"),
    ],
)
def test_what_is_wrong_is_named_with_its_setting(text: str, reason: str) -> None:
    with pytest.raises(InvalidDSN) as caught:
        DSN.parse(text, source="ORBIT_RECEIVER_DSN")
    assert str(caught.value) == f"ORBIT_RECEIVER_DSN: {reason}"
    assert caught.value.__context__ is None or not isinstance(caught.value.__context__, UnicodeError)


def test_an_administrators_dsn_may_name_no_database() -> None:
    assert DSN.parse("mysql://root:@h/", require_database=False).database is None
    assert DSN.parse("mysql://root:@h", require_database=False).database is None


@pytest.mark.parametrize(
    "text",
    [
        "mysql://u:p@h:3306/d",
        "mysql://u:a%2Fb%40c%3Ad%25%23%3F%E9@h:3306/d%20e",
        "mysql://u:@a:1,[::1]:2/d?ssl_ca=/x/ca.pem&ssl_mode=VERIFY_CA",
        "mysql://u:p@h:3306/d?ssl_mode=REQUIRED",
    ],
)
def test_render_is_read_back_as_the_same(text: str) -> None:
    text = text.replace("%E9", "%C3%A9")
    dsn = DSN.parse(text)
    assert dsn.render() == text
    assert DSN.parse(dsn.render()) == dsn


def test_the_password_is_in_no_text_but_render() -> None:
    dsn = DSN.parse("mysql://ann:canary-7@h:3306/d?ssl_ca=/ca.pem")
    assert str(dsn) == "mysql://ann:***@h:3306/d?ssl_ca=/ca.pem&ssl_mode=VERIFY_IDENTITY"
    assert repr(dsn) == f"DSN('{dsn}')"
    assert "canary" not in f"{dsn} {dsn!r} {[dsn]}"


def test_parts_are_exchanged_one_by_one() -> None:
    dsn = DSN.parse("mysql://u:p@a:1,b:2/d?ssl_mode=REQUIRED")
    assert dsn.with_host("127.0.0.1", 9).render() == "mysql://u:p@127.0.0.1:9/d?ssl_mode=REQUIRED"
    assert dsn.with_database("e").render() == "mysql://u:p@a:1,b:2/e?ssl_mode=REQUIRED"
    assert dsn.with_account("v", "q").render() == "mysql://v:q@a:1,b:2/d?ssl_mode=REQUIRED"


@pytest.mark.parametrize(
    "text",
    [
        "mysql://h/d?user=u&password=p%40%26",
        "mysql://u@h/d?password=p%40%26",
        "jdbc:mysql://h:3306/d?user=u&password=p%40%26&characterEncoding=UTF-8&allowPublicKeyRetrieval=true",
    ],
)
def test_the_account_can_be_in_the_options(text: str) -> None:
    assert DSN.parse(text) == DSN((("h", 3306),), "u", "p@&", "d")


@pytest.mark.parametrize(
    "text",
    ["mysql://h/d?user=u&password=top&secret", "mysql://u:secret@h/d?password=secret", "u:@tcp(h)/d?user=secret"],
)
def test_an_unclear_account_is_refused_without_its_password(text: str) -> None:
    with pytest.raises(InvalidDSN) as caught:
        DSN.parse(text)
    assert "secret" not in str(caught.value)
