"""A handler for a project that lacks receiver.django."""

import django

django.setup()

from tests.support.django_site.shop.results import on_async_result  # noqa: E402, F401
