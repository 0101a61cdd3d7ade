"""The settings of a site with an embedded Orbit, whose backend fetches the password for each connection."""

from tests.support.django_site.with_embedded import *  # noqa: F403
from tests.support.django_site.with_embedded import DATABASES

DATABASES["default"] |= {"ENGINE": "tests.support.django_site.token_backend", "PASSWORD": ""}
