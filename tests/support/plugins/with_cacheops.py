"""django-cacheops caches querysets in Redis. fakeredis runs its Lua scripts inside this process."""

import fakeredis
from django.db import models

from tests.support.plugins.django_site import DjangoCache


class Redis(fakeredis.FakeRedis):
    def info(self, *_):
        """cacheops chooses its scripts by the version, and fakeredis has no INFO."""
        return {"redis_version": "7.0.0"}


class Order(models.Model):
    state = models.CharField(max_length=20)


class Cacheops(DjangoCache, name="cacheops"):
    model = Order
