from celery import Celery, shared_task
from django.db import transaction

from tests.support.django_site.shop.models import Thing

celery = Celery("site")
celery.config_from_object("django.conf:settings", namespace="CELERY")


@shared_task(exactly_once=True)
def credit(name, cents):
    Thing.objects.create(name=name, count=cents)
    receipt.delay(name)
    assert cents


@shared_task(exactly_once=True)
def hasty(name):
    receipt.apply_async((name,), transactional=False)
    raise KeyError


@shared_task
def receipt(name):
    Thing.objects.create(name=f"receipt for {name}")


@shared_task(bind=True)
@transaction.atomic
def patient(self):
    Thing.objects.create(name=f"try {self.request.retries}")
    receipt.delay(self.request.retries)
    if not self.request.retries:
        raise self.retry(countdown=0)


@shared_task
def weigh(name, attachment):
    Thing.objects.create(name=f"{name} {len(attachment)}")


@shared_task(exactly_once=True)
def attach(length):
    weigh.delay("body", "x" * length)
