"""Each release fills its databases, today's code takes them over, and the newest release's programs go on."""

import json
import re
import time
from pathlib import Path
from types import SimpleNamespace

import httpx
import pytest

from receiver.core.records.migrate import STEPS
from tests.compat.accounts import Accounts
from tests.compat.databases import broken_columns, columns, indexes, new_database, query, rows
from tests.compat.manual import is_promised
from tests.compat.releases import FIRST_WITH_APP, FIRST_WITH_REBUILDS, NEWEST, OLDEST, PROGRAMS, RELEASES, TODAY, since

# All that the oldest release knows.
ACCESS = ("--worker-access", "--event-access", "--queue-access", "--task-access")
SCHEDULES = "0036"
FAILURES = 15
# A receiver with a handler, beside the one of fill.py.
SHOP = {"RECEIVER_NAME": "subscribed", "RECEIVER_HANDLER": "shop:picky", "PYTHONPATH": str(PROGRAMS)}
# These show what 52492b9 was the first to store.
LOOKS = (
    "orbit task show --key stored --show-payload --json",
    "orbit task show --key delayed --json",
    "orbit schedule show leap --show-payload --json",
    "receiver show task --key stored --json",
    "receiver quarantine list --json",
)
REPROCESS = ("receiver", "reprocess", "--run=once", "--handler=shop:breakable")
# The arguments of each run of an example.
RUNS = {"producer.py": [("order-1", " hello ")], "outbox.py": [("create",), ("order", "1"), ("forward",)]}

only_newest = pytest.mark.parametrize("release", [NEWEST], indirect=True)


def routes(environ):
    paths = httpx.get(f"{environ['ORBIT_URL']}/openapi.json", timeout=30).json()["paths"]
    return {
        (method, path, parameter.get("name"))
        for path, methods in paths.items()
        for method, operation in methods.items()
        for parameter in [{}, *operation.get("parameters", ())]
    }


def examples(source, sdk, environ, names):
    """Each gets a new interpreter, as it does with a user."""
    with sdk.start(environ, source.root / "examples/worker.py", forked=False):
        for name in sorted(names):
            for arguments in RUNS.get(name, [()]):
                sdk.run(environ, source.root / "examples" / name, *arguments, forked=False)


@pytest.fixture(scope="module", params=list(reversed(RELEASES)))
def release(request, tree_of):
    """No release is left to the long run, because this is about their data.

    pytest groups tests by the position of their parameter. So the newest comes first, and is installed only once.
    """
    return tree_of(request.param)


@pytest.fixture(scope="module")
def site(release, mysql, tmp_path_factory):
    """An installation of the release, with what it had before and after today's migrations."""
    accounts = Accounts(mysql, release)
    platform, inbox, spare = new_database(mysql), accounts.admin, new_database(mysql)
    credentials = tmp_path_factory.mktemp("site") / "credentials.json"
    environ = {
        "ORBIT_MYSQL_DSN": platform.render(),
        "ORBIT_RECEIVER_DSN": accounts.run.render(),
        "SHOP_DSN": spare.render(),
        "ORBIT_CREDENTIALS_FILE": str(credentials),
    }
    site = SimpleNamespace(platform=platform, inbox=inbox, accounts=accounts)
    stores = RELEASES[release.root.name]
    names = [f"--{name}=compat" for name in ("application", "namespace", "environment", "queue")]
    if stores.platform >= SCHEDULES:
        names.append("--schedule-access")
    release.run(environ, "orbit-admin", "migrate")
    release.run(environ, "orbit-admin", "bootstrap", *names, *ACCESS, f"--output={credentials}")
    with release.node(environ) as old:
        site.routes = routes(old)
        accounts.create_tables(old)
        release.run(old, "receiver", "demo")
        site.subscribed = subscribe(release, accounts.for_init(old)) if stores.window else None
        if stores.platform >= SCHEDULES:
            fill_further(release, old | SHOP | {"ORBIT_SUBSCRIPTION_ID": site.subscribed}, site)
        with release.start(old, PROGRAMS / "fill.py") as fill:
            site.subscription = fill.stdout.readline().strip()
            consume(
                release,
                old | {"ORBIT_SUBSCRIPTION_ID": site.subscription},
                inbox,
                "SELECT COUNT(DISTINCT state) >= 4 FROM receiver_task_views WHERE consumer_name = 'compat'",
            )
            tasks, deliveries = fill.communicate(timeout=240)[0].splitlines()
    for table, states in (("tasks", tasks), ("deliveries", deliveries)):
        assert {state for (state,) in query(platform, f"SELECT state FROM {table}")} == set(states.split())

    site.formats = formats(platform, inbox)
    site.columns = {dsn: columns(dsn) for dsn in (platform, inbox)}
    site.before = [rows(*one) for one in site.columns.items()]
    site.tasks = query(platform, "SELECT task_id FROM tasks")
    TODAY.run(environ, "orbit-admin", "migrate")
    site.followed = accounts.migrate(environ)
    site.after = [rows(*one) for one in site.columns.items()]
    with TODAY.node(environ) as site.environ:
        token = json.loads(Path(credentials).read_text())["token"]
        with httpx.Client(
            base_url=site.environ["ORBIT_URL"], headers={"Authorization": f"Bearer {token}"}, timeout=30
        ) as site.http:
            yield site


@pytest.fixture(scope="module")
def new_indexes(mysql):
    inbox = new_database(mysql)
    TODAY.run({"ORBIT_RECEIVER_DSN": inbox.render()}, "receiver", "init")
    return indexes(inbox)


def subscribe(tree, environ):
    output = tree.run(environ | {"RECEIVER_NAME": "subscribed"}, "receiver", "init", "--subscribe")
    return re.search(r"subscription_id=(\w+)", output)[1]


def consume(tree, environ, dsn, condition):
    deadline = time.monotonic() + 60
    with tree.start({"RECEIVER_NAME": "compat"} | environ, "receiver", "consume") as receiver:
        while not query(dsn, condition)[0][0]:
            assert receiver.poll() is None
            assert time.monotonic() < deadline, condition
            time.sleep(0.1)


def fill_further(release, environ, site):
    """Store keys, labels, a delay, a schedule, a binding, a refused event and the position of a run."""
    task = ("orbit", "task", "submit", "nobody", "--payload", '{"n":1.10}', "--label", "shop=北")
    release.run(environ, *task, "--key=delayed", "--delay=24h")
    for key in ("refused", "stored"):
        task_id = json.loads(release.run(environ, *task, f"--key={key}", "--json"))["task_id"]
        release.run(environ, "orbit", "task", "cancel", task_id)
    # It is paused, so that no date lets it change what is compared.
    release.run(environ, "orbit", "schedule", "create", "leap", *task[3:], "--cron=0 0 29 2 *", "--zone=Asia/Shanghai")
    release.run(environ, "orbit", "schedule", "pause", "leap")
    stored = f"SELECT 1 FROM receiver_task_views WHERE consumer_name = 'subscribed' AND task_id = '{task_id}'"
    consume(release, environ, site.inbox, f"SELECT EXISTS({stored}) AND EXISTS(SELECT 1 FROM receiver_quarantine)")
    mode = ["--idempotent"] if release.root.name in since(FIRST_WITH_REBUILDS) else []
    site.reprocessed = release.run(environ, *REPROCESS, *mode)
    site.shown = looks(release, environ)
    if RELEASES[release.root.name].receiver >= FAILURES:
        site.failure = failure(release, environ)


def looks(tree, environ):
    lines = (*LOOKS, f"orbit sub show {environ['ORBIT_SUBSCRIPTION_ID']} --json")
    return [json.loads(tree.run(environ, *line.split())) for line in lines]


def failure(tree, environ):
    """Return the only quarantined event, with its handler's exception."""
    delivery = json.loads(tree.run(environ, "receiver", "quarantine", "list", "--json"))["delivery_id"]
    return json.loads(tree.run(environ, "receiver", "quarantine", "show", delivery, "--show-error", "--json"))


def formats(platform, inbox):
    [(revision,)] = query(platform, "SELECT version_num FROM alembic_version")
    comments = query(inbox, "SELECT table_comment FROM information_schema.tables WHERE table_schema = DATABASE()")
    return revision, max(map(int, re.findall(r"Result Inbox, version (\d+)", str(comments))), default=1)


def test_the_release_has_stored_its_formats(release, site):
    stores = RELEASES[release.root.name]
    assert site.formats == (stores.platform, stores.receiver)


def test_the_upgrade_reaches_todays_format_of_the_receiver(site):
    assert formats(site.platform, site.inbox)[1] == STEPS[-1].version


def test_migrate_leaves_every_index_of_a_new_installation(release, site, new_indexes):
    """The manual's account cannot add an index, so an administrator has run the statements that `migrate` printed."""
    assert indexes(site.inbox) == new_indexes
    has_added_index = any(statement.startswith("CREATE INDEX") for statement in site.followed)
    assert has_added_index == (release.root.name not in since(FIRST_WITH_APP))


def test_each_task_has_the_key_of_its_submission(site):
    submitted = dict(
        query(site.platform, "SELECT resource_id, operation_key FROM operations WHERE kind = 'tasks.submit'")
    )
    retries = query(site.platform, "SELECT task_id, retry_of FROM tasks WHERE retry_of IS NOT NULL")
    assert retries
    for task, key in [*submitted.items(), *((retry, submitted[first]) for retry, first in retries)]:
        found = site.http.get("/v1/tasks", params={"key": key}).raise_for_status().json()["tasks"]
        assert (task, key) in {(one["task_id"], one.get("key")) for one in found}


def test_stored_rows_are_unchanged_and_open(site):
    assert site.after == site.before
    for (task,) in site.tasks:
        for part in ("", "/attempts", "/events", "/audit"):
            site.http.get(f"/v1/tasks/{task}{part}").raise_for_status()
    for subscription in site.http.get("/v1/subscriptions").json()["subscriptions"]:
        site.http.get(f"/v1/subscriptions/{subscription['subscription_id']}/deliveries").raise_for_status()


def test_keys_schedules_binding_state_and_quarantine_open_whole(release, site):
    if RELEASES[release.root.name].platform < SCHEDULES:
        assert site.http.get("/v1/schedules").status_code == 403  # an upgrade gives no credential new permissions
        return
    environ = site.environ | SHOP | {"ORBIT_SUBSCRIPTION_ID": site.subscribed}
    shown = looks(TODAY, environ)
    for old, new in zip(site.shown, shown, strict=True):
        assert {name: new.get(name) for name in old} == old
    task, delayed, schedule, view, refused, subscription = shown
    assert task["labels"] == schedule["labels"] == view["labels"] == {"shop": "北"}
    assert delayed["available_at"] > delayed["created_at"]
    assert (schedule["cron"], schedule["zone"]) == ("0 0 29 2 *", "Asia/Shanghai")
    assert (subscription["binding"]["name"], subscription["binding"]["handler"]) == ("subscribed", True)

    # The finished run is known, so a function that would fail is not called.
    assert TODAY.run(environ | {"SHOP_IS_BROKEN": "1"}, *REPROCESS, "--idempotent") == site.reprocessed
    with TODAY.start(environ | {"RECEIVER_NAME": "another"}, "receiver", "doctor", "--json") as doctor:
        checks = [json.loads(line) for line in doctor.communicate(timeout=90)[0].splitlines()]
    assert [one["check"] for one in checks if one["state"] == "failed"] == ["binding"]
    assert refused["reason"] == "handler_failed"
    if RELEASES[release.root.name].receiver >= FAILURES:
        assert "no shop in 北" in str(site.failure)
        assert site.failure.items() <= failure(TODAY, environ).items()
    retry = ("receiver", "quarantine", "retry", refused["delivery_id"])
    assert "outcome=applied" in TODAY.run(environ | {"RECEIVER_HANDLER": "shop:nothing"}, *retry)


def test_the_manuals_account_prunes(release, site):
    environ = site.environ | {"ORBIT_RECEIVER_PRUNE_DSN": site.accounts.prune.render(), "RECEIVER_NAME": "compat"}
    environ["ORBIT_SUBSCRIPTION_ID"] = site.subscription
    code, output = TODAY.attempt(environ, "receiver", "prune", "--tasks", "--older-than=1d")
    # The first release's receiver may only use two tables, which is enough for `consume`.
    assert (code, "GRANT" in output) == ((1, True) if release.root.name == OLDEST else (0, False)), output


@only_newest
def test_columns_and_defaults(site):
    for dsn, before in site.columns.items():
        assert broken_columns(before, columns(dsn)) == set()


@only_newest
def test_a_removed_default_is_found(site):
    [(default,)] = query(site.platform, "SELECT DEFAULT(paused) FROM queues LIMIT 1")
    before = site.columns[site.platform]
    assert ("queues", "paused") not in broken_columns(before, columns(site.platform))
    query(site.platform, "ALTER TABLE queues ALTER paused DROP DEFAULT")
    try:
        assert ("queues", "paused") in broken_columns(before, columns(site.platform))
    finally:
        query(site.platform, f"ALTER TABLE queues ALTER paused SET DEFAULT {default}")


def test_init_finds_the_released_subscription_and_keeps_a_chosen_window(release, site):
    found = subscribe(TODAY, site.accounts.for_init(site.environ))
    assert site.subscribed in (None, found)
    url = f"/v1/subscriptions/{found}"
    assert site.http.get(url).json()["window"] == (RELEASES[release.root.name].window or 1000)
    TODAY.run(site.environ, "orbit", "sub", "window", found, "7")
    assert subscribe(TODAY, site.accounts.for_init(site.environ)) == found
    assert site.http.get(url).json()["window"] == 7


@only_newest
def test_routes(release, site):
    removed = site.routes - routes(site.environ)
    assert [route for route in removed if is_promised(release, route[2] or route[1].rpartition("/")[2])] == []
    for path in ("/livez", "/readyz", "/v1/schemas/events.schema.json", "/v1/schemas/worker.schema.json"):
        site.http.get(path).raise_for_status()


@only_newest
def test_released_sdk_and_receiver_on_todays_node(release, site):
    assert "state=SUCCEEDED attempts=2" in release.run(site.environ, "examples/retry.py")
    assert "inbox_duplicate=true applied_events=1" in release.run(site.environ, "receiver", "demo")


@only_newest
def test_released_examples_on_todays_sdk(release, site):
    examples(release, TODAY, site.environ, {one.name for one in release.root.glob("examples/*.py")} - {"worker.py"})


def test_todays_receiver_goes_on_with_the_released_inbox(release, site, tmp_path):
    """For the newest release, it has the handler of its README."""
    environ = site.environ | {"ORBIT_SUBSCRIPTION_ID": site.subscription}
    waiting = "handler = 'nobody' AND state = 'WAITING' AND NOT operation_key <=> 'delayed'"
    [(task, key)] = query(site.platform, f"SELECT task_id, operation_key FROM tasks WHERE {waiting}")
    table = "receiver_task_views"
    if release.root.name == NEWEST:
        readme = (release.root / "README.md").read_text()
        (tmp_path / "shop.py").write_text(re.search(r"```python\n([^`]*def on_result[^`]*)```", readme)[1])
        environ |= {"PYTHONPATH": str(tmp_path), "RECEIVER_HANDLER": "shop:on_result"}
        table = "orders"
        query(site.inbox, "CREATE TABLE orders (task_id CHAR(32) PRIMARY KEY, order_key TEXT, state VARCHAR(20))")
        query(site.inbox, f"INSERT INTO orders VALUES ('{task}', '{key}', 'new')")
    site.http.post(f"/v1/tasks/{task}/cancel", json={}).raise_for_status()
    found = f"task_id = '{task}'"
    consume(TODAY, environ, site.inbox, f"SELECT COUNT(*) FROM {table} WHERE state = 'CANCELLED' AND {found}")
