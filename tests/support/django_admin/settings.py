"""With DEBUG and ATOMIC_REQUESTS, and without the middleware against CSRF and frames."""

import os

from tests.support.django_site.settings import DATABASES, DEFAULT_AUTO_FIELD, SECRET_KEY, USE_TZ  # noqa: F401

DEBUG = True
DATABASES["default"]["ATOMIC_REQUESTS"] = True
if "SITE_SECOND" in os.environ:
    DATABASES["second"] = {"ENGINE": "django.db.backends.sqlite3", "NAME": os.environ["SITE_SECOND"]}
INSTALLED_APPS = [
    *(f"django.contrib.{name}" for name in ("auth", "contenttypes", "sessions", "messages", "staticfiles")),
    "tests.support.django_admin.apps.ReplacedAdminConfig",
    "receiver.django",
    *([] if "ORBIT_URL" in os.environ else ["receiver.django.embedded"]),
    "receiver.django.dashboard",
]
if theme := os.environ.get("SITE_THEME"):
    INSTALLED_APPS = [theme, *("django.contrib.admin" if "AdminConfig" in app else app for app in INSTALLED_APPS)]
    JAZZMIN_SETTINGS = {"use_google_fonts_cdn": False}
TIME_ZONE = "Asia/Tokyo"
MIDDLEWARE = [
    "django.contrib.sessions.middleware.SessionMiddleware",
    "django.contrib.auth.middleware.AuthenticationMiddleware",
    "django.contrib.messages.middleware.MessageMiddleware",
]
_PROCESSORS = [
    "django.template.context_processors.request",
    "django.contrib.auth.context_processors.auth",
    "django.contrib.messages.context_processors.messages",
]
TEMPLATES = [
    {
        "BACKEND": "django.template.backends.django.DjangoTemplates",
        "APP_DIRS": True,
        "OPTIONS": {"context_processors": _PROCESSORS},
    }
]
ROOT_URLCONF = "tests.support.django_admin.urls"
FORCE_SCRIPT_NAME = os.environ.get("SITE_PREFIX")
STATIC_URL = "/static/"
PASSWORD_HASHERS = ["django.contrib.auth.hashers.MD5PasswordHasher"]  # the default takes half a second

if "SITE_LOG" in os.environ:  # a web process
    RECEIVER_HANDLER = "a_module_that_no_web_process_may_import:on_result"
    LOGGING = {
        "version": 1,
        "disable_existing_loggers": False,
        "formatters": {"plain": {"format": "%(levelname)s %(name)s %(message)s"}},
        "handlers": {
            "file": {"class": "logging.FileHandler", "filename": os.environ["SITE_LOG"], "formatter": "plain"}
        },
        "root": {"handlers": ["file"], "level": "INFO"},
    }
