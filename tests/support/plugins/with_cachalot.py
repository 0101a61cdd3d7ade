"""django-cachalot caches every query, here in the memory that all threads share."""

from django.db import models

from tests.support.plugins.django_site import DjangoCache


class Order(models.Model):
    state = models.CharField(max_length=20)


class Cachalot(DjangoCache, name="cachalot"):
    model = Order
