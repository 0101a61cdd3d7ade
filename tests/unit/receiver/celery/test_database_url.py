"""What Celery's setting `receiver_database_url` means."""

import pickle
from contextlib import ExitStack
from types import SimpleNamespace

import pytest
from celery import Celery
from sqlalchemy import URL, make_url

from orbit.mysql.dsn import DSN
from receiver.celery.apps import TRANSPORT, uses_our_transport
from receiver.celery.database import dsn_variable_from_celery
from receiver.celery.database_url import dsn_of_url
from receiver.celery.sending.misspelt import find_ignored_options
from receiver.celery.worker.tasks import TaskRegistrar
from receiver.core.settings import DSN_VARIABLE, SETTINGS_ERRORS

SHOP = "mysql+pymysql://shop:hunter2@db/shop"


@pytest.fixture
def make_app(monkeypatch):
    monkeypatch.setattr(
        "receiver.celery.database.is_django_app_configured", lambda: False
    )  # other tests may have loaded Django
    with ExitStack() as stack:

        def make(name, namespace=None, **settings):
            app = stack.enter_context(Celery(name, set_as_current=False))
            app.config_from_object(settings, namespace=namespace)
            return app

        yield make


@pytest.mark.parametrize("driver", ["pymysql", "mysqldb", "aiomysql", "asyncmy", "mysqlconnector"])
def test_a_url_and_its_text_keep_every_character_of_the_password(driver):
    url = URL.create(f"mysql+{driver}", "a@b", "p@:/?#%41+ ü", "::1", 3307, "shop", {"charset": "utf8mb4"})
    for given in (url, url.render_as_string(hide_password=False)):
        dsn = DSN.parse(dsn_of_url(given))
        assert (dsn.user, dsn.password, dsn.hosts, dsn.database) == ("a@b", url.password, (("::1", 3307),), "shop")


@pytest.mark.parametrize(
    ("url", "dsn"),
    [
        ("mysql://u:a/b#c?@/d", "mysql://u:a%2Fb%23c%3F@localhost/d?"),
        ("mysql://u@/d?unix_socket=/run/a:b", "mysql://u@/d?unix_socket=/run/a:b"),
        ("mysql://u:p@h/d?port=1&passwd=q&connect_timeout=3", "mysql://u:q@h:1/d?"),
        ("mysql+pymysql://u@h/d?ssl_ca=/ca", "mysql://u@h/d?ssl_ca=/ca&ssl_mode=VERIFY_IDENTITY"),
        ("mysql+pymysql://u@h/d?ssl_ca=/ca&ssl_check_hostname=false", "mysql://u@h/d?ssl_ca=/ca&ssl_mode=VERIFY_CA"),
        ("mysql+mysqldb://u@h/d?ssl_ca=/ca", "mysql://u@h/d?ssl_ca=/ca&ssl_mode=VERIFY_CA"),
        ("mysql+mysqlconnector://u@h/d?ssl_ca=/ca&ssl_verify_identity=true", "mysql://u@h/d?ssl_ca=/ca"),
        ("mysql+mysqlconnector://u@h/d?ssl_disabled=False", "mysql://u@h/d?ssl_mode=REQUIRED"),
    ],
)
def test_options_mean_what_they_mean_to_the_driver(url, dsn):
    assert DSN.parse(dsn_of_url(url)) == DSN.parse(f"{dsn}&time_zone=DEFAULT")


@pytest.mark.parametrize(
    ("url", "reason"),
    [
        ("sqlite:///shop.db", "names sqlite"),
        ("postgresql+asyncpg://shop:hunter2@db/shop", "names postgresql"),
        (str(make_url(SHOP)), "give engine.url itself"),
        ("mysql://shop:a@hunter2@db/shop", "%40"),
        ("mysql://shop:hunter2/shop", "must be a sqlalchemy.URL"),
        ([SHOP], "must be a sqlalchemy.URL"),
        (f"{SHOP}?ssl_capath=/certs", "ssl_capath"),
        (f"{SHOP}?ssl_cipher=AES256-SHA", "ssl_cipher"),
        (f"{SHOP}?read_default_file=my.cnf", "read_default_file"),
        (f"{SHOP}?charset=latin1", "utf8mb4"),
    ],
)
def test_what_cannot_be_honoured_is_refused_without_the_password(make_app, url, reason):
    make_app("shop", receiver_database_url=url)
    with pytest.raises(SETTINGS_ERRORS, match=f"^receiver_database_url: .*{reason}") as raised:
        dsn_variable_from_celery({})
    assert "hunter2" not in f"{raised.value} {raised.value.__context__}"


def test_the_variable_can_give_another_account_but_not_another_database(make_app):
    make_app("shop", "CELERY", CELERY_RECEIVER_DATABASE_URL=SHOP)
    assert dsn_variable_from_celery({}) == {DSN_VARIABLE: dsn_of_url(SHOP)}
    assert dsn_variable_from_celery({DSN_VARIABLE: "mysql://owner@db/shop"}) == {}
    with pytest.raises(SETTINGS_ERRORS, match="is not the database in Celery's setting"):
        dsn_variable_from_celery({DSN_VARIABLE: "mysql://shop@db/other"})


@pytest.mark.parametrize("url", [SHOP, f"{SHOP}?charset=utf8mb4"])
@pytest.mark.parametrize("padded", ["{}\n", "{}\r\n", " {} "])
def test_white_space_around_a_url_is_stripped(make_app, url, padded):
    make_app("shop", receiver_database_url=padded.format(url))
    assert dsn_variable_from_celery({}) == {DSN_VARIABLE: dsn_of_url(url)}


@pytest.mark.parametrize("others", [{"broker_transport": "memory"}, {"BROKER_TRANSPORT": "memory"}], ids=["new", "old"])
def test_the_prefixed_name_needs_no_namespace(make_app, others):
    """Flask-CeleryExt passes Flask's whole configuration, and only translates the names that it knows."""
    app = make_app("shop", CELERY_RECEIVER_DATABASE_URL=SHOP, **others)
    assert dsn_variable_from_celery({}) == {DSN_VARIABLE: dsn_of_url(SHOP)}
    assert not [ignored for ignored in find_ignored_options(app, ()) if "DATABASE" in ignored.reason]
    assert "hunter2" not in app.conf.humanize()


@pytest.mark.parametrize(("namespace", "is_read"), [(None, False), ("CELERY", True)])
def test_transport_options_that_celery_does_not_read_are_reported(make_app, namespace, is_read):
    app = make_app("shop", namespace, CELERY_BROKER_TRANSPORT_OPTIONS={"transactional": False})
    assert any("TRANSPORT_OPTIONS" in ignored.reason for ignored in find_ignored_options(app, ())) != is_read


def test_a_transport_that_celery_does_not_read_is_refused_with_a_name_that_it_reads(make_app):
    settings = {"BROKER_URL": "memory://", "CELERY_BROKER_TRANSPORT": TRANSPORT}
    with pytest.raises(SETTINGS_ERRORS, match="name it BROKER_TRANSPORT"):
        TaskRegistrar(SimpleNamespace(celery=make_app("shop", **settings)))
    assert uses_our_transport(make_app("shop", **settings, BROKER_TRANSPORT=TRANSPORT))


def test_a_blank_url_is_not_set(make_app):
    make_app("shop", receiver_database_url="\n")
    assert dsn_variable_from_celery({}) == {}


def test_the_apps_of_a_process_must_agree(make_app):
    make_app("shop", receiver_database_url=SHOP)
    make_app("mail", receiver_database_url=SHOP.replace("pymysql", "aiomysql"))
    other = make_app("other", receiver_database_url=f"{SHOP}2")
    with pytest.raises(SETTINGS_ERRORS, match=r"differs between the Celery apps .*other"):
        dsn_variable_from_celery({})
    other.close()
    assert dsn_variable_from_celery({}) == {DSN_VARIABLE: dsn_of_url(SHOP)}


def test_the_setting_is_known_and_its_password_is_hidden(make_app):
    app = make_app("shop", receiver_database_url=SHOP, result_backend="receiver.celery:Backend")
    assert not [ignored for ignored in find_ignored_options(app, ()) if "database" in ignored.reason]
    assert "hunter2" not in app.conf.humanize()
    assert b"hunter2" not in pickle.dumps([app.AsyncResult("a"), app.GroupResult("b", []), app.signature("c")])
