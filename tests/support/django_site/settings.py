import os
from urllib.parse import unquote, urlsplit

if os.environ.get("SITE_DRIVER", "PyMySQL") == "PyMySQL":
    import pymysql

    pymysql.install_as_MySQLdb()

_url = urlsplit(os.environ.get("SITE_DATABASE") or os.environ["ORBIT_RECEIVER_DSN"])
DATABASES = {
    "default": {
        "ENGINE": "django.db.backends.mysql",
        "NAME": _url.path[1:],
        "USER": _url.username,
        "PASSWORD": unquote(_url.password),
        "HOST": _url.hostname,
        "PORT": _url.port,
        "OPTIONS": {"charset": "utf8mb4"},
    }
}
DATABASES["second"] = {**DATABASES["default"], "TEST": {"MIRROR": "default"}}
INSTALLED_APPS = ["tests.support.django_site.shop", *([] if "SITE_WITHOUT_APP" in os.environ else ["receiver.django"])]
DEFAULT_AUTO_FIELD = "django.db.models.AutoField"
SECRET_KEY = "only for tests"
USE_TZ = True
RECEIVER_HANDLER = "tests.support.django_site.shop.results:on_result"
