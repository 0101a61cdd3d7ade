# mypy: allow-subclassing-any

from django.db import models


class Order(models.Model):
    reference = models.CharField(max_length=64, unique=True)

    def __str__(self) -> str:
        return str(self.reference)


class Booking(models.Model):
    """A payment, or a refund with a negative amount. An order's balance is their sum, whichever arrives first."""

    order = models.ForeignKey(Order, models.PROTECT, related_name="bookings")
    event_id = models.CharField(max_length=255)
    cents = models.IntegerField()
