"""A sender that knows neither the tasks nor their routes, as another service would."""

from celery import Celery

from tests.support.celery_compared.broker import BROKER

app = Celery()
app.conf.update(BROKER)
