"""Near misses of our settings and task options are reported, and other people's names are not."""

import re
from types import SimpleNamespace

import pytest
from celery import Celery, Task

from receiver.celery.sending.misspelt import check_call_options, find_ignored_options
from receiver.core.setup.misspelt import find_ignored
from receiver.core.setup.spelling import SETTINGS
from tests.support.checkout import ROOT


@pytest.mark.parametrize(
    ("name", "meant"),
    [
        ("RECEIVER_ENCRYPTION_ALL", "RECEIVER_ENCRYPT_ALL"),
        ("CELERY_RECEIVER_ENCRYPT_ALL", "RECEIVER_ENCRYPT_ALL"),
        ("ORBIT_ENCRYPT_ALL", "RECEIVER_ENCRYPT_ALL"),
        ("RECIEVER_ENCRYPTED_ALL", "RECEIVER_ENCRYPT_ALL"),
        ("RECEIVER_ENCRPYT_ALL", "RECEIVER_ENCRYPT_ALL"),
        ("RECEIVER_ENCRYPTION_KEY", "RECEIVER_ENCRYPTION_KEYS"),
        ("RECEIVER_AUTOREPLAY", "RECEIVER_AUTO_REPLAY"),
        ("RECEIVER_RETENSION", "RECEIVER_RETENTION"),
        ("RECEIVER_MAX_CONNECTION", "RECEIVER_MAX_CONNECTIONS"),
        ("RECEIVER_LOG_TRACEBACKS", "ORBIT_LOG_TRACEBACKS"),
        ("ORBIT_RECEIVER_PAGE", "RECEIVER_PAGE"),
    ],
)
def test_a_near_miss_names_the_setting_and_not_its_value(name, meant):
    (ignored,) = find_ignored({name: "hunter2"}, None, None)
    assert (name in ignored.reason, f" {meant}?" in ignored.todo, "hunter2" in str(ignored)) == (True, True, False)
    assert ignored.is_refused is (meant == "RECEIVER_ENCRYPT_ALL")
    (settled,) = find_ignored({}, SimpleNamespace(**{name: True, meant: False}), None)
    assert (name in settled.reason, settled.is_refused) == (True, False)


def test_the_names_of_kubernetes_and_of_an_application_are_no_near_misses():
    endings = ("SERVICE_HOST", "SERVICE_PORT", "SERVICE_PORT_HTTP", "PORT", "PORT_80_TCP_ADDR", "HTTP_PORT", "HOST")
    of_kubernetes = [f"{service}_{end}" for service in ("RECEIVER", "ORBIT", "ORBIT_RECEIVER") for end in endings]
    own = ("EMAIL", "URL", "TOKEN", "NAMES", "AGE", "HTTPS", "PAGE_SIZE", "DATABASE_URL", "QUEUE_ID", "BETA")
    others = ("MAIL_RECEIVER_NAME", "RECEIVED_NAME", "CELERY_MAX_CONNECTIONS", "ORBIT_RELEASE", "ENCRYPTION_KEYS")
    for name in (*of_kubernetes, *(f"RECEIVER_{end}" for end in own), *others, *SETTINGS):
        assert find_ignored({name: "1"}, None, None) == []


def test_a_variable_that_is_blank_or_is_passed_on_to_our_setting_is_none_either():
    variables = {"RECEIVER_ENCRYPTION_KEY": "key", "DJANGO_RECEIVER_BEAT": "0", "RECEIVER_ENCRYPTION_ALL": " "}
    assert find_ignored(variables, SimpleNamespace(RECEIVER_ENCRYPTION_KEYS=["key"], RECEIVER_BEAT=False), None) == []


def test_a_value_that_is_no_flag_is_reported(monkeypatch):
    monkeypatch.setenv("RECEIVER_ENCRYPT_ALL", "yes please")
    (ignored,) = find_ignored({}, None, None)
    assert "RECEIVER_ENCRYPT_ALL" in ignored.reason


def test_every_setting_in_the_source_is_known():
    source = "".join(path.read_text() for package in ("orbit", "receiver") for path in (ROOT / package).rglob("*.py"))
    names = re.findall(r'"((?:ORBIT|RECEIVER)_[A-Z_]+)(?<!_PRIVILEGES)"', source)
    assert set(names) - {"ORBIT_RECEIVER"} <= set(SETTINGS)


class Base(Task):
    exactlyonce = True


class OwnLock(Task):
    def concurrency_key(self):
        return self.request.args[0]


@pytest.mark.parametrize(
    ("options", "settings", "meant"),
    [
        ({"encrypt": True}, {}, ["encrypted"]),
        ({"encrypted": "yes"}, {}, ["encrypted=True"]),
        ({"exactly_once": "false"}, {}, ["exactly_once=False"]),
        ({"base": Base}, {}, ["exactly_once"]),
        ({"concurency_key": "account"}, {}, ["concurrency_key"]),
        ({"base": OwnLock}, {}, ["staticmethod"]),
        ({"concurrency_key": "account", "exactly_once": True}, {}, []),
        ({"concurrency_key": lambda: "account"}, {}, []),
        ({"concurrency_key": lambda self, order, region="eu": order}, {}, []),
        ({"concurrency_key": lambda args, kwargs: args[0]}, {}, ["parameters"]),
        ({"concurrency_key": ("order",)}, {}, ["rename"]),
        ({"concurrency_key": "order"}, {}, ["lambda order: order"]),
        ({"concurrency_key": "self", "bind": True}, {}, []),
        ({"transactionnal": False}, {}, ["transactional"]),
        ({}, {"receiver_encrypt_all": True}, ["RECEIVER_ENCRYPT_ALL"]),
        ({}, {"broker_transport_options": {"encrypted": True}}, ["RECEIVER_ENCRYPT_ALL"]),
        ({}, {"beat_schedule": {"daily": {"task": "job", "options": {"encryption": True}}}}, ["encrypted"]),
        ({"encrypt": lambda self: None, "encrypted": ("password",), "transaction": True}, {}, []),
        ({"encrypt": True, "encrypted": False, "_exactly_once": True}, {}, []),
    ],
)
def test_the_options_that_celery_accepts_in_silence(options, settings, meant):
    celery = Celery(set_as_current=False)
    celery.conf.update(settings)

    @celery.task(name="job", shared=False, **options)
    def job(self, order):
        pass

    assert all(name in ignored.todo for name, ignored in zip(meant, find_ignored_options(celery, ()), strict=True))


def test_a_misspelt_option_of_a_call_is_logged_once(caplog):
    for _ in range(2):
        check_call_options("misspelt.job", {"encrypt": True, "transactional": False})
    (record,) = caplog.records
    assert "encrypted?" in record.getMessage()
