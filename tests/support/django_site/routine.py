"""Change the shop's models in usual ways, let Django generate each migration, and apply it while results are stored."""

import django
from django.apps import apps
from django.db import connection, models
from django.db.migrations.autodetector import MigrationAutodetector
from django.db.migrations.graph import MigrationGraph
from django.db.migrations.questioner import MigrationQuestioner
from django.db.migrations.state import ModelState, ProjectState

from tests.support.processes.waiting import wait_until


def field(model, name, value):
    def change(state):
        fields = state.models["shop", model].fields
        fields.pop(name, None)
        if value is not None:
            fields[name] = value

    return change


def option(model, name, value):
    return lambda state: state.models["shop", model].options.update({name: value})


def rename(state):
    fields = state.models["shop", "order"].fields
    fields["remark"] = fields.pop("note")


def add_shops(state):
    state.add_model(ModelState("shop", "Shop", [("id", models.AutoField(primary_key=True))]))


CHANGES = (
    field("booking", "task", models.ForeignKey("shop.order", models.CASCADE, default=1)),
    field("booking", "task", models.ForeignKey("shop.order", models.PROTECT, null=True)),
    field("order", "note", models.CharField(max_length=20, null=True)),
    field("order", "note", models.CharField(max_length=200, null=True, db_index=True)),
    rename,
    field("order", "remark", models.TextField(null=True)),
    field("order", "remark", None),
    field("order", "results", models.BigIntegerField(default=0)),
    field("order", "state", models.CharField(max_length=32, db_comment="as Orbit names it")),
    field("booking", "event_id", models.CharField(max_length=32, unique=True)),
    field("booking", "number", models.BigAutoField(primary_key=True)),
    option("order", "indexes", [models.Index(fields=["state", "results"], name="by_state")]),
    option("order", "indexes", []),
    option("booking", "unique_together", {("event_id", "task")}),
    option("order", "db_table_comment", "paid or not"),
    add_shops,
    field("order", "shop", models.ForeignKey("shop.shop", models.SET_NULL, null=True)),
    field("order", "shops", models.ManyToManyField("shop.shop", related_name="offered")),
)

django.setup()
bookings = apps.get_model("shop", "Booking").objects
state = ProjectState.from_apps(apps)
for change in CHANGES:
    before = bookings.count()
    wait_until(lambda: bookings.count() > before, "a result")  # noqa: B023
    wanted = ProjectState({key: one.clone() for key, one in state.models.items()})
    change(wanted)
    questioner = MigrationQuestioner({"ask_rename": True, "ask_initial": True})
    (migration,) = MigrationAutodetector(state, wanted, questioner).changes(MigrationGraph())["shop"]
    with connection.schema_editor(atomic=False) as editor:
        state = migration.apply(state.clone(), editor)
    print([one.describe() for one in migration.operations])
