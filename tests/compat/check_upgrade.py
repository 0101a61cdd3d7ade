"""Each release fills its databases, today's code takes them over, and the release's programs go on."""

import json
import re
import time
from pathlib import Path
from types import SimpleNamespace

import httpx
import pytest

from orbit.sandbox import PLATFORM_PRIVILEGES
from tests.compat.databases import broken_columns, columns, query, rows
from tests.compat.releases import PROGRAMS, TODAY

# All that the oldest release knows.
ACCESS = ("--worker-access", "--event-access", "--queue-access", "--task-access")
# Released migrations cannot change. For this reason, the nodes of these releases must stop before `migrate`.
BROKEN_BY_RELEASED_MIGRATIONS = {"a225e8d": {("worker_receipts", "instance_id")}}
# The arguments of each run of an example.
RUNS = {"producer.py": [("order-1", " hello ")], "outbox.py": [("create",), ("order", "1"), ("forward",)]}


def routes(environ):
    paths = httpx.get(f"{environ['ORBIT_URL']}/openapi.json", timeout=30).json()["paths"]
    return {
        (method, path, parameter.get("name"))
        for path, methods in paths.items()
        for method, operation in methods.items()
        for parameter in [{}, *operation.get("parameters", ())]
    }


def examples(source, sdk, environ, names):
    with sdk.start(environ, source.root / "examples/worker.py"):
        for name in sorted(names):
            for arguments in RUNS.get(name, [()]):
                sdk.run(environ, source.root / "examples" / name, *arguments)


@pytest.fixture(scope="module")
def site(release, mysql, tmp_path_factory):
    """An installation of the release, with what it had before and after today's migrations."""
    platform, inbox, spare = (
        mysql.create_account(mysql.create_database("compat"), PLATFORM_PRIVILEGES) for _ in range(3)
    )
    credentials = tmp_path_factory.mktemp("site") / "credentials.json"
    environ = {
        "ORBIT_MYSQL_DSN": platform.render(),
        "ORBIT_RECEIVER_DSN": inbox.render(),
        "SHOP_DSN": spare.render(),
        "ORBIT_CREDENTIALS_FILE": str(credentials),
    }
    site = SimpleNamespace(platform=platform, inbox=inbox)
    names = [f"--{name}=compat" for name in ("application", "namespace", "environment", "queue")]
    release.run(environ, "orbit-admin", "migrate")
    release.run(environ, "orbit-admin", "bootstrap", *names, *ACCESS, f"--output={credentials}")
    with release.node(environ) as old:
        site.routes = routes(old)
        release.run(old, "receiver", "init")
        release.run(old, "receiver", "demo")
        # Clients may be upgraded before their node.
        early = old | {"ORBIT_RECEIVER_DSN": spare.render()}
        TODAY.run(early, "receiver", "init")
        site.early_receiver = TODAY.run(early, "receiver", "demo")
        site.early_sdk = TODAY.run(early, release.root / "examples/retry.py")
        site.subscribed = []
        if "--subscribe" in release.run(old, "receiver", "init", "--help"):
            site.subscribed = [subscribe(release, old), subscribe(TODAY, early)]
        site.subscription, tasks, deliveries = release.run(old, PROGRAMS / "fill.py").splitlines()
        consume(
            release,
            old | {"ORBIT_SUBSCRIPTION_ID": site.subscription},
            inbox,
            "SELECT COUNT(DISTINCT state) >= 4 FROM receiver_task_views",
        )
    for table, states in (("tasks", tasks), ("deliveries", deliveries)):
        assert {state for (state,) in query(platform, f"SELECT state FROM {table}")} == set(states.split())

    site.columns = {dsn: columns(dsn) for dsn in (platform, inbox)}
    site.before = [rows(*one) for one in site.columns.items()]
    site.tasks = query(platform, "SELECT task_id FROM tasks")
    TODAY.run(environ, "orbit-admin", "migrate")
    TODAY.run(environ, "receiver", "migrate")
    site.after = [rows(*one) for one in site.columns.items()]
    with TODAY.node(environ) as site.environ:
        token = json.loads(Path(credentials).read_text())["token"]
        with httpx.Client(
            base_url=site.environ["ORBIT_URL"], headers={"Authorization": f"Bearer {token}"}, timeout=30
        ) as site.http:
            yield site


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


def test_stored_rows_are_unchanged_and_open(site):
    assert site.after == site.before
    for (task,) in site.tasks:
        for part in ("", "/attempts", "/events", "/audit"):
            site.http.get(f"/v1/tasks/{task}{part}").raise_for_status()
    for subscription in site.http.get("/v1/subscriptions").json()["subscriptions"]:
        site.http.get(f"/v1/subscriptions/{subscription['subscription_id']}/deliveries").raise_for_status()


def test_columns_and_defaults(release, site):
    for dsn, before in site.columns.items():
        assert broken_columns(before, columns(dsn)) <= BROKEN_BY_RELEASED_MIGRATIONS.get(release.root.name, set())


def test_a_removed_default_is_found(site):
    [(default,)] = query(site.platform, "SELECT DEFAULT(paused) FROM queues LIMIT 1")
    before = site.columns[site.platform]
    assert ("queues", "paused") not in broken_columns(before, columns(site.platform))
    query(site.platform, "ALTER TABLE queues ALTER paused DROP DEFAULT")
    try:
        assert ("queues", "paused") in broken_columns(before, columns(site.platform))
    finally:
        query(site.platform, f"ALTER TABLE queues ALTER paused SET DEFAULT {default}")


def test_init_finds_the_released_subscription_and_keeps_a_chosen_window(site):
    found = subscribe(TODAY, site.environ)
    assert site.subscribed in ([], [found, found])
    url = f"/v1/subscriptions/{found}"
    assert site.http.get(url).json()["window"] == (64 if site.subscribed else 1000)
    TODAY.run(site.environ, "orbit", "sub", "window", found, "7")
    assert subscribe(TODAY, site.environ) == found
    assert site.http.get(url).json()["window"] == 7


def test_routes(site):
    assert site.routes <= routes(site.environ)
    for path in ("/livez", "/readyz", "/v1/schemas/events.schema.json", "/v1/schemas/worker.schema.json"):
        site.http.get(path).raise_for_status()


def test_todays_sdk_and_receiver_on_the_released_node(site):
    assert "state=SUCCEEDED attempts=2" in site.early_sdk
    assert "inbox_duplicate=true applied_events=1" in site.early_receiver


def test_released_sdk_and_receiver_on_todays_node(release, site):
    assert "state=SUCCEEDED attempts=2" in release.run(site.environ, "examples/retry.py")
    assert "inbox_duplicate=true applied_events=1" in release.run(site.environ, "receiver", "demo")


def test_released_examples_on_todays_sdk(release, site):
    examples(release, TODAY, site.environ, {one.name for one in release.root.glob("examples/*.py")} - {"worker.py"})


def test_todays_receiver_goes_on_with_the_released_inbox_and_readme_handler(release, site, tmp_path):
    environ = site.environ | {"ORBIT_SUBSCRIPTION_ID": site.subscription}
    [(task,)] = query(site.platform, "SELECT task_id FROM tasks WHERE handler = 'nobody' AND state = 'WAITING'")
    table = "receiver_task_views"
    readme = (release.root / "README.md").read_text()
    if "RECEIVER_HANDLER" in readme:
        (tmp_path / "shop.py").write_text(re.search(r"```python\n([^`]*def on_result[^`]*)```", readme)[1])
        environ |= {"PYTHONPATH": str(tmp_path), "RECEIVER_HANDLER": "shop:on_result"}
        table = "orders"
        query(site.inbox, "CREATE TABLE orders (task_id CHAR(32) PRIMARY KEY, state VARCHAR(20))")
        query(site.inbox, f"INSERT INTO orders VALUES ('{task}', 'new')")
    site.http.post(f"/v1/tasks/{task}/cancel", json={}).raise_for_status()
    found = f"task_id = '{task}'"
    consume(TODAY, environ, site.inbox, f"SELECT COUNT(*) FROM {table} WHERE state = 'CANCELLED' AND {found}")
