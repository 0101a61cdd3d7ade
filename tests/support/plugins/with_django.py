"""Plugins of Django for history, audit, search, files and tasks. Each has a model of its own."""

from collections import defaultdict
from functools import partial
from pathlib import Path

import reversion
from auditlog.models import LogEntry
from auditlog.registry import auditlog
from celery import Celery, signals
from celery.contrib.django.task import DjangoTask
from dirtyfields import DirtyFieldsMixin
from django.conf import settings
from django.core.files.base import ContentFile
from django.db import models, transaction
from django_cleanup.signals import cleanup_post_delete
from django_lifecycle import AFTER_UPDATE, LifecycleModelMixin, hook
from reversion.models import Version
from simple_history.models import HistoricalRecords
from watson import search as watson
from watson.models import SearchEntry

from tests.support.plugins.django_site import DjangoPlugin
from tests.support.plugins.plugin import content, files_of, journal


class Order(models.Model):
    state = models.CharField(max_length=20)

    class Meta:
        abstract = True

    def __str__(self):
        return self.state


class CallbackOrder(Order):
    pass


class OnCommit(DjangoPlugin, name="on_commit"):
    model = CallbackOrder

    def save(self, order):
        transaction.on_commit(partial(journal.announce, self.table, order.pk, "first"))
        with transaction.atomic():
            order.save()
            transaction.on_commit(partial(journal.announce, self.table, order.pk, "nested"))
        transaction.on_commit(partial(self._last, order.pk), robust=True)

    def _last(self, key):
        journal.announce(self.table, key, f"last, in atomic: {transaction.get_connection().in_atomic_block},")
        transaction.on_commit(partial(journal.announce, self.table, key, "registered by a callback"))


class HistoryOrder(Order):
    history = HistoricalRecords()


class SimpleHistory(DjangoPlugin, name="simple_history"):
    model = HistoryOrder

    def kept(self, _, key):
        return list(self.model.history.filter(id=key).order_by("history_id").values_list("history_type", "state"))


@reversion.register
class RevisedOrder(Order):
    pass


class Reversion(DjangoPlugin, name="reversion"):
    model = RevisedOrder

    def create(self, session, key):
        with reversion.create_revision():
            super().create(session, key)

    def save(self, order):
        with reversion.create_revision():
            order.save()
            reversion.set_comment(f"now {order.state}")

    def kept(self, _, key):
        versions = Version.objects.get_for_object_reference(self.model, key)
        return [(one.field_dict["state"], one.revision.comment) for one in versions]


@auditlog.register()
class AuditedOrder(Order):
    pass


class Auditlog(DjangoPlugin, name="auditlog"):
    model = AuditedOrder

    def kept(self, _, key):
        entries = LogEntry.objects.get_for_object(self.model(pk=key)).order_by("pk")
        return [(one.action, one.changes["state"]) for one in entries]


class FileOrder(Order):
    receipt = models.FileField()


class Cleanup(DjangoPlugin, name="cleanup"):
    model = FileOrder

    def create(self, _, key):
        self.save(self.model(pk=key, state="NEW"))

    def save(self, order):
        order.receipt.save(f"{order.pk}-{order.state}", ContentFile(content(order.pk, order.state)))

    def kept(self, _, key):
        receipt = self.model.objects.get(pk=key).receipt
        return {"files": files_of(Path(settings.MEDIA_ROOT), key), "has its file": receipt.storage.exists(receipt.name)}


@partial(cleanup_post_delete.connect, weak=False)
def _file_deleted(instance, **_):
    journal.announce(FileOrder._meta.db_table, instance.pk, "cleanup_post_delete")


class IndexedOrder(Order):
    pass


watson.register(IndexedOrder)


class Watson(DjangoPlugin, name="watson"):
    model = IndexedOrder

    def save(self, order):
        with watson.update_index():
            order.save()

    def kept(self, _, key):
        return list(SearchEntry.objects.filter(object_id_int=key).values_list("title", flat=True))


class HookedOrder(LifecycleModelMixin, Order):
    @hook(AFTER_UPDATE, when="state", has_changed=True)
    def changed(self):
        journal.note(self._meta.db_table, self.pk, "after_update")

    @hook(AFTER_UPDATE, when="state", has_changed=True, on_commit=True)
    def committed(self):
        journal.announce(self._meta.db_table, self.pk, f"on_commit after {self.initial_value('state')}")


class Lifecycle(DjangoPlugin, name="lifecycle"):
    model = HookedOrder


class ShippedOrder(Order):
    pass


celery = Celery(broker="memory://", task_cls=DjangoTask)


@celery.task(ignore_result=True)
def ship(key, state):
    """No worker runs this task. The comparison reads its messages."""


@signals.before_task_publish.connect
def _published(body, **_):
    journal.announce(ShippedOrder._meta.db_table, body[0][0], "before_task_publish")


class DelayOnCommit(DjangoPlugin, name="celery"):
    model = ShippedOrder

    def __init__(self):
        self._sent = defaultdict(list)

    def save(self, order):
        order.save()
        ship.delay_on_commit(order.pk, order.state)

    def kept(self, _, key):
        with celery.connection_for_read() as broker, broker.channel() as channel:
            while message := channel.basic_get("celery", no_ack=True):
                order, state = message.decode()[0]
                self._sent[order].append(state)
        return self._sent[key]

    def forget(self):
        self.kept(None, 0)
        self._sent.clear()


class TrackedOrder(DirtyFieldsMixin, Order):
    pass


class DirtyFields(DjangoPlugin, name="dirtyfields"):
    model = TrackedOrder

    def save(self, order):
        journal.note(self.table, order.pk, f"dirty before the save: {order.get_dirty_fields()},")
        order.save_dirty_fields()
        journal.note(self.table, order.pk, f"dirty after the save: {order.get_dirty_fields()},")
