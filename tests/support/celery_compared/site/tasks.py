from celery import shared_task
from django.db import connection, transaction

from tests.support.celery_compared.site.models import Written


@shared_task(name="store", bind=True)
def store(self, value):
    Written.objects.create(task_id=self.request.id, value=value)
    return value


@shared_task(name="rolls_back", bind=True)
def rolls_back(self):
    Written.objects.create(task_id=self.request.id, value="before the transaction")
    with transaction.atomic():
        Written.objects.create(task_id=self.request.id, value="in the transaction")
        store.delay_on_commit("never")
        raise ValueError("undone")


@shared_task(name="retries_in_atomic", bind=True)
def retries_in_atomic(self):
    with transaction.atomic():
        Written.objects.create(task_id=self.request.id, value=f"run {self.request.retries}")
        if not self.request.retries:
            raise self.retry(countdown=1)
    return "retried"


@shared_task(name="breaks_connection")
def breaks_connection(number):
    with connection.cursor() as cursor:
        cursor.execute("KILL CONNECTION_ID()")


@shared_task(name="in_transaction")
def in_transaction():
    return connection.in_atomic_block


@shared_task(name="replaced_in_atomic", bind=True)
@transaction.atomic
def replaced_in_atomic(self):
    return self.replace(store.s("replacement") | store.s())


@shared_task(name="measures")
def measures(*, text):
    return len(text)
