import os

from tests.support.django_site.settings import DATABASES as _DATABASES

DATABASES = {"default": _DATABASES["default"]}
INSTALLED_APPS = ["tests.support.django_tasks.jobs", "receiver.django"]
SECRET_KEY = "only for tests"
USE_TZ = True
RECEIVER_TASK_DEFAULTS = {"queue_name": "not-for-these", "version": "v9"}
if "SITE_KEY" in os.environ:
    RECEIVER_ENCRYPTION_KEYS = [os.environ["SITE_KEY"]]
    RECEIVER_ENCRYPT_ALL = True
# Only subclasses, and no tasks.py that would import the backend: the worker must find it through this setting.
_BACKEND = "tests.support.django_tasks.jobs.backend.Own"
TASKS = {
    "default": {"BACKEND": _BACKEND, "QUEUES": ["default", "mail"]},
    "again": {"BACKEND": _BACKEND, "OPTIONS": {"idempotent": True, "max_attempts": 3, "labels": {"team": "a"}}},
    "once": {"BACKEND": _BACKEND, "OPTIONS": {"max_attempts": 3}},
    "named": {"BACKEND": _BACKEND, "QUEUES": ["邮件", "a,b"]},
    "any": {"BACKEND": _BACKEND, "QUEUES": []},
    "declared": {"BACKEND": _BACKEND, "OPTIONS": {"max_attempts": 3, "retry_on": OSError, "retry_delay_s": 7}},
    "short": {"BACKEND": _BACKEND, "OPTIONS": {"attempt_timeout_s": 2}},
}
