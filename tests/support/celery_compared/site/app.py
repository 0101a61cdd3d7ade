from celery import Celery

import tests.support.celery_compared.listeners  # noqa: F401

app = Celery("site")
app.config_from_object("django.conf:settings", namespace="CELERY")
app.autodiscover_tasks()
