import os

from tests.support.django_site import settings as site

DATABASES = {"default": site.DATABASES["default"]}
INSTALLED_APPS = ["receiver.django"]
SECRET_KEY = site.SECRET_KEY
USE_TZ = True

if os.environ.get("SITE_TURNS_OFF") == "MIGRATE":
    DATABASES["default"]["TEST"] = {"MIGRATE": False}
elif os.environ.get("SITE_TURNS_OFF") == "MIGRATION_MODULES":
    MIGRATION_MODULES = {"receiver": None}
