from django.db import models
from django.db.models.signals import post_save
from django.dispatch import receiver


class Order(models.Model):
    """This and Booking are the tables of `tests.support.chaos.shop`."""

    task_id = models.CharField(max_length=32, primary_key=True)
    state = models.CharField(max_length=32)
    results = models.IntegerField(default=0)

    class Meta:
        db_table = "orders"


class Booking(models.Model):
    number = models.AutoField(primary_key=True)
    event_id = models.CharField(max_length=32)
    task = models.ForeignKey(Order, models.CASCADE)

    class Meta:
        db_table = "bookings"


class Thing(models.Model):
    name = models.CharField(max_length=64, unique=True)
    changed = models.DateTimeField(auto_now=True)
    moment = models.DateTimeField(null=True)
    clock = models.TimeField(null=True)
    span = models.DurationField(null=True)
    amount = models.DecimalField(max_digits=30, decimal_places=4, null=True)
    count = models.PositiveIntegerField(default=0)
    flag = models.BooleanField(default=False)
    document = models.JSONField(null=True)
    data = models.BinaryField(null=True)
    token = models.UUIDField(null=True)


@receiver(post_save, sender=Thing)
def echo(instance, **_):
    if instance.name == "signal":
        Thing.objects.create(name="echo")
