"""Steps with Django's ORM."""

from contextlib import suppress
from datetime import timedelta
from decimal import Decimal

from django.db import models
from django.db.models import Avg, Count, F, Sum, Value
from django.db.models.functions import Cast, Concat

from tests.support.differential.functions import Steps, attempt
from tests.support.differential.values import BYTES, MOMENT, TEXTS, WITH_ZONE, rows

STEPS = Steps()


class Thing(models.Model):
    id = models.AutoField(primary_key=True)
    code = models.CharField(max_length=20, unique=True, null=True)
    n = models.IntegerField(default=0)
    note = models.TextField(null=True)
    price = models.DecimalField(max_digits=20, decimal_places=6, null=True)
    data = models.BinaryField(null=True)
    doc = models.JSONField(null=True)
    moment = models.DateTimeField(null=True)
    stamp = models.DateTimeField(null=True)
    clock = models.TimeField(null=True)

    class Meta:
        app_label = "differential"
        db_table = "things"
        ordering = ("id",)


@STEPS.add()
def types(db, dice):
    values = {
        "note": dice.choice(TEXTS),
        "price": Decimal(dice.randrange(10**9)) / 1000,
        "data": dice.choice(BYTES),
        "doc": {"notes": dice.sample(TEXTS, 3)},
        "moment": WITH_ZONE,
        "stamp": WITH_ZONE,
        "clock": MOMENT.time(),
    }
    yield Thing.objects.create(**values)
    for name, value in values.items():
        yield list(Thing.objects.filter(**{name: value}).values_list("id", name))


@STEPS.add()
def binary(db, dice):
    new = [Thing.objects.create(data=data) for data in (*BYTES, memoryview(b"\xff"))]
    for thing in new:
        thing.data = dice.choice(BYTES)
    yield attempt(db, Thing.objects.bulk_update, new, ["data"])
    yield list(Thing.objects.filter(data__in=BYTES).values_list("data"))


@STEPS.add()
def bulk(db, dice):
    new = rows(dice, dice.randint(2, 6))
    yield Thing.objects.bulk_create((Thing(**row) for row in new), batch_size=4)
    yield Thing.objects.bulk_create((Thing(**row) for row in new + rows(dice, 1)), ignore_conflicts=True)
    changed = [Thing(**row | {"note": dice.choice(TEXTS)}) for row in new]
    yield Thing.objects.bulk_create(changed, update_conflicts=True, update_fields=["note"])
    yield Thing.objects.bulk_update([Thing(id=key, note=dice.choice(TEXTS)) for key in (1, 2)], ["note"])


@STEPS.add()
def save_and_delete(db, dice):
    (row,) = rows(dice, 1)
    yield Thing.objects.get_or_create(code=row["code"], defaults=row)
    yield Thing.objects.update_or_create(code=row["code"], defaults={"n": F("n") + 1})
    thing = Thing.objects.select_for_update().get(code=row["code"])
    thing.save()  # nothing has changed, so this relies on the count of matched rows
    yield thing.n, thing.delete()


@STEPS.add()
def expressions(db, dice):
    note = dice.choice(TEXTS)
    yield Thing.objects.filter(id__lte=2).update(note=Concat("note", Value(note)), moment=WITH_ZONE)
    yield Thing.objects.filter(id=1).update(moment=F("moment") - timedelta(minutes=30))
    yield Thing.objects.filter(note__icontains=note).aggregate(Count("id"), Sum("price"), Avg("n"))
    yield list(Thing.objects.raw("SELECT id FROM things WHERE note LIKE '%%0%%' OR note = %s", [note]))


@STEPS.add()
def cast(db, dice):
    yield attempt(db, Thing.objects.filter(code=Cast(Value(7), models.CharField())).count)


@STEPS.add(
    {"too large": {"n": 5_000_000_000}, "too long": {"code": "x" * 30}, "a duplicate": {"code": "A"}},
)
def unfit(db, dice, case):
    yield attempt(db, Thing.objects.create, **case)


@STEPS.add()
def between_queued_statements(db, dice):
    thing = Thing.objects.create(n=1)
    double = f"UPDATE things SET n = 2 * n WHERE id = {thing.id}"
    db.execute_later(double)
    yield Thing.objects.filter(id=thing.id).update(n=F("n") + 1)
    db.execute_later(double)
    with suppress(LookupError), db.savepoint():
        db.execute_later(double)
        raise LookupError
    db.execute_later(double)
    yield Thing.objects.get(id=thing.id).n
