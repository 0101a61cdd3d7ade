"""A task with `once` that one version has half done is finished by the other, which repeats none of its steps."""

import json

import pytest

from tests.compat.embedded import EmbeddedShop
from tests.compat.releases import FIRST_WITH_MESSAGES, FIRST_WITH_ONCE, PROGRAMS, TODAY, for_data, since
from tests.compat.test_open_flows import SECRET, UNFINISHED, UNSTORED, tables_with_the_secret, wait_for_none
from tests.support.database.revealing import OLD_KEY

PROGRAM = PROGRAMS / "open_imports.py"
SETTINGS = {"RECEIVER_HANDLER": "open_imports:app", "RECEIVER_ENCRYPTION_KEYS": OLD_KEY}

STEPS = [
    *(": none", ": json", ": collections", ": scalars", ": times", ": long"),
    *(": dataclass", ": dataclasses", ": pydantic", ": subclass", ": not annotated"),
]
# For each kind of import, the ends of the rows that it writes before it stops.
FIRST_HALVES = {
    "deployed": STEPS,
    "app": STEPS,
    "retried": STEPS,
    "replaced": [": before", *STEPS],
    "helped": [": booked"],
    "whole": [": booked"],
    "map": [", item 1: booked", ", item 2: booked"],
    "checked": [
        *(": enum", ": mixed", ": unset", ": lost", ": failure"),
        *(": first_time", ": first_time, key", ": first_time, content"),
    ],
    "changed": [": booked"],
}
WITH_CONTENT = {"checked", "changed"}
BATCHES = {"plain": list(FIRST_HALVES), SECRET: ["retried", "helped", "whole", "checked"]}
FAILED = "SELECT task_id FROM orbit_tasks WHERE state IN ('FAILED', 'NEEDS_REVIEW') ORDER BY task_id"
OPEN = "SELECT COUNT(*) FROM orbit_tasks WHERE state NOT IN ('SUCCEEDED', 'FAILED', 'CANCELLED', 'NEEDS_REVIEW')"

each_release = pytest.mark.parametrize("release", for_data(FIRST_WITH_ONCE), indirect=True)


@pytest.fixture(params=["django,sqlalchemy", pytest.param("sqlalchemy", marks=pytest.mark.long)])
def orms(request):
    """A Django project can use both, which saves a second pair of workers."""
    return request.param


@pytest.fixture
def batches(release):
    """The kinds of imports that the release can run, for each batch."""
    too_new = () if release.root.name in since(FIRST_WITH_MESSAGES) else WITH_CONTENT
    return {batch: [kind for kind in kinds if kind not in too_new] for batch, kinds in BATCHES.items()}


@pytest.fixture
def shop(release, orms, mysql, tmp_path):
    shop = EmbeddedShop(release, mysql, tmp_path, django="django" in orms)
    shop.environ |= SETTINGS
    return shop


def working(shop, tree, queues, **variables):
    """The imports that wait for a deploy each occupy a slot."""
    return shop.running(tree, "work", "--threads", "-c", "8", "-Q", queues, "-l", "warning", **variables)


def imports(orms, batches):
    """Return each import's name and kind."""
    return [
        (f"{batch}, {orm}, {kind}", kind) for batch in batches for orm in orms.split(",") for kind in batches[batch]
    ]


def first_rows(orms, batches, tree):
    return [(name + end, tree.root.name) for name, kind in imports(orms, batches) for end in FIRST_HALVES[kind]]


def leave_half_done(shop, orms, batches, tree):
    for batch, kinds in batches.items():
        tree.run(shop.environ | {"RECEIVER_ENCRYPT_ALL": str(int(batch == SECRET))}, PROGRAM, batch, orms, *kinds)
    with working(shop, tree, "first", SHOP_STOPS_HALFWAY="1"):
        shop.wait_for("SELECT COUNT(*) FROM runs", ((len(first_rows(orms, batches, tree)),),))
    assert sorted(shop.sql("SELECT name, version FROM runs")) == sorted(first_rows(orms, batches, tree))


def finish(shop, orms, batches, tree):
    """The failed tasks are the maps. An operator's retry is a new task, so they stay failed."""
    failed = shop.sql(FAILED)
    assert len(failed) == len(orms.split(","))
    shop.run(tree, "orbit", "task", "retry", *(task_id for (task_id,) in failed))
    with working(shop, tree, "first,second"):
        wait_for_none(shop, OPEN, UNFINISHED, UNSTORED)
    conflicts = [name for name, kind in imports(orms, batches) if kind == "changed"]
    assert set(shop.sql(FAILED)) >= set(failed)
    assert len(shop.sql(FAILED)) == len(failed) + len(conflicts)


def assert_each_step_ran_once(shop, orms, batches, first, second):
    last_rows = [(f"{name}: wrong are []", second.root.name) for name, _ in imports(orms, batches)]
    assert sorted(shop.sql("SELECT name, version FROM runs")) == sorted(first_rows(orms, batches, first) + last_rows)
    assert tables_with_the_secret(shop) == ["runs"]


def forms_of_values(shop):
    values = [json.loads(value) for (value,) in shop.sql("SELECT value FROM receiver_receipts")]
    return {value[0] for value in values if isinstance(value, list)}


@each_release
def test_todays_worker_finishes_the_releases_open_imports(release, orms, batches, shop):
    leave_half_done(shop, orms, batches, release)
    assert forms_of_values(shop) >= {"dict", "list", "tuple", "json", "encrypted"}
    if "checked" in batches["plain"]:
        assert forms_of_values(shop) >= {"enum", "unset", "lost"}
    shop.migrate(TODAY)
    finish(shop, orms, batches, TODAY)
    assert_each_step_ran_once(shop, orms, batches, release, TODAY)


@pytest.mark.long
def test_the_releases_worker_finishes_todays_open_imports(release, orms, batches, shop):
    """This happens in a rolling deploy, and after a rollback."""
    shop.migrate(TODAY)
    leave_half_done(shop, orms, batches, TODAY)
    finish(shop, orms, batches, release)
    assert_each_step_ran_once(shop, orms, batches, TODAY, release)
