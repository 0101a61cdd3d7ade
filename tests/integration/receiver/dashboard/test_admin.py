"""The dashboard in Django's admin: who may use it, in which servers it works, and what it leaves behind."""

import asyncio
import json
import socket
from datetime import UTC, datetime

import pytest

from orbit.server.records.fence import LAST
from tests.support.django_admin.site import SERVERS, TASKS, installed
from tests.support.processes.waiting import eventually
from tests.support.receiver.celery_apps.failing_jobs import charge, echo
from tests.support.receiver.fixtures.process import receiver_variables

PAGES = ("./", "list", "workers", "schedules", "machinery")


@pytest.fixture(scope="module")
async def site(mysql, tmp_path_factory):
    async with installed(mysql, tmp_path_factory.mktemp("site")) as site:
        yield site


@pytest.fixture(scope="module")
async def server(site):
    async with site.served("threads") as server:
        yield server


async def test_nobody_sees_or_changes_more_than_the_permission_allows(site, server):
    await site.send(guarded=echo.s("a private word"))
    before = await site.recorded()
    async with server.visitor("alice") as alice:
        cancel = (await alice.open("task?id=guarded")).link("Cancel")
        question = await alice.open(cancel)
        for name, looks, acts in ((None, 302, 302), ("clerk", 403, 403), ("viewer", 200, 403)):
            async with server.visitor(name) as other:
                for href in (*PAGES, "task?id=guarded", "dashboard.css"):
                    answer = await other.get(href)
                    assert answer.status_code == looks, (name, href)
                    assert name == "viewer" or "a private word" not in answer.text
                    assert "change?" not in answer.text
                assert (TASKS in (await other.http.get("/admin/")).text) == (name == "viewer")
                form = question.form | {"csrfmiddlewaretoken": await other.token(), "name": "celery"}
                for action in ("change", "queue", "run"):
                    assert (await other.open(action, form)).status == acts, (name, action)

        for token in ("", "x" * 64):
            assert (await alice.open("change", question.form | {"csrfmiddlewaretoken": token})).status == 403
        foreign = await alice.http.post(TASKS + "change", data=question.form, headers={"Origin": "http://other.test"})
        assert foreign.status_code == 403
        await alice.http.get(TASKS + "change", params=question.form)
        assert (await site.sql("SELECT * FROM receiver_revocations"), await site.recorded()) == ([], before)

        assert "1 task was cancelled" in (await alice.open("change", question.form)).text
        assert await site.recorded() == [*before, "alice: cancel: shop.echo guarded"]
        assert "cancel: shop.echo guarded" in (await alice.http.get("/admin/")).text
        headers = (await alice.get("list")).headers
        assert (headers["X-Frame-Options"], "no-store" in headers["Cache-Control"]) == ("DENY", True)


async def test_times_are_in_the_admins_zone(site, server):
    await site.send(tokyo=echo.s(1).set(eta=datetime(2100, 1, 1, 20, tzinfo=UTC)))
    async with server.visitor("viewer") as viewer:
        assert "2100-01-02 05:00:00" in (await viewer.open("task?id=tokyo")).html
        assert "2100-01-02 05:00:00 JST" in (await viewer.open("list")).html
        first = (await viewer.open("./")).html
        assert ("Asia/Tokyo" in first, "JST" in first, " UTC" in first) == (True, True, False)
        assert (await viewer.open("list?since=9999-12-31T23:00:00Z")).status == 200


@pytest.mark.long
async def test_a_projects_own_admin_site_has_it_too(server):
    folder = TASKS.replace("/admin/", "/own/")
    async with server.visitor("viewer") as viewer:
        assert folder in (await viewer.http.get("/own/")).text
        page = await viewer.get("list", folder)
        assert (page.status_code, 'href="/own/"' in page.text, 'href="/admin/' in page.text) == (200, True, False)


@pytest.mark.parametrize("kind", SERVERS)
@pytest.mark.long
async def test_it_works_in_each_server_without_a_worker_and_leaves_nothing_behind(site, kind):
    await site.send(**{kind: echo.s(kind)})
    async with site.served(kind, prefix="/shop") as server, server.visitor("alice") as alice:

        async def process():
            return (await alice.http.get("/process")).json()

        before = await process()
        assert f'href="/shop{TASKS}"' in (await alice.http.get("/admin/")).text
        pages = await asyncio.gather(*(alice.open(href) for href in PAGES * 2))
        assert [one.status for one in pages] == [200] * len(pages)
        assert (await alice.open("run?name=unknown")).status == 404  # a node would log this refusal
        assert "1 task was cancelled" in (await alice.press((await alice.open(f"task?id={kind}")).link("Cancel"))).text

        await eventually(process, lambda after: after == before)
        await eventually(lambda: connections_of_pages(site), lambda count: count == 0)
        assert [line for line in server.log.read_text().splitlines() if " orbit." in line] == []


async def connections_of_pages(site):
    (row,) = await site.sql("SELECT COUNT(*) AS n FROM information_schema.processlist WHERE user = %s", site.dsn.user)
    return row["n"]


@pytest.mark.medium
async def test_a_running_worker_follows_the_buttons(site, server):
    site.broken.touch()
    async with server.visitor("alice") as alice, site.working():
        await site.send(failing=charge.s(1))
        await alice.until("task?id=failing", "Retry…")
        site.broken.unlink()
        await alice.press((await alice.open("./")).link("Pause celery"))
        await alice.press((await alice.open("task?id=failing")).link("Retry"))
        await alice.until("task?id=failing", "paused")
        await alice.press((await alice.open("./")).link("Resume celery"))
        await alice.until("task?id=failing", "succeeded")
        assert "Retried alice" in (await alice.open("task?id=failing")).text


@pytest.mark.parametrize(
    ("table", "said"), [(LAST, "backup is being loaded"), ("orbit_alembic_version", "manage.py migrate")]
)
@pytest.mark.long
async def test_a_half_loaded_dump_and_a_missing_migration_are_messages(site, server, table, said):
    await site.send(**{table: echo.s()})
    before = await site.recorded(), await site.sql("SELECT * FROM receiver_revocations")
    async with server.visitor("alice") as alice:
        question = await alice.open((await alice.open(f"task?id={table}")).link("Cancel"))
        await site.sql(f"RENAME TABLE `{table}` TO not_yet_loaded")
        try:
            pages = [await alice.open("./"), await alice.open(question.action, question.form)]
        finally:
            await site.sql(f"RENAME TABLE not_yet_loaded TO `{table}`")
        assert [(one.status, said in one.text) for one in pages] == [(503, True)] * 2
        assert (await site.recorded(), await site.sql("SELECT * FROM receiver_revocations")) == before
        assert (await alice.open("./")).status == 200
    assert "ERROR django.request" not in server.log.read_text(), "each would be a mail to the ADMINS"


LOAD_BEGINS = f"""
import asyncio
from django.db import connection
from receiver.dashboard.connections import connect
from receiver.django.config import project_variables
from receiver.core.records.state import read_embedded_queue

def move(old, new):
    connection.cursor().execute(f"RENAME TABLE {{old}} TO {{new}}")

async def request():
    async with connect(project_variables, "alice") as (settings, client, lanes, *_):
        await asyncio.to_thread(move, "{LAST}", "not_yet_loaded")
        changes = client.pause_queue(settings.credentials.queue_id), lanes.run(read_embedded_queue, budget_s=5)
        print(*(type(one).__name__ for one in await asyncio.gather(*changes, return_exceptions=True)))
        await asyncio.to_thread(move, "not_yet_loaded", "{LAST}")

asyncio.run(request())
"""


@pytest.mark.long
async def test_a_load_that_begins_during_a_request_stops_its_changes(site):
    assert (await site.manage("shell", "-c", LOAD_BEGINS)).split()[-2:] == ["HTTPError", "NotCommitted"]


@pytest.mark.long
async def test_a_bug_shows_no_secret_although_the_site_has_debug(site):
    async with site.served("sync") as server, server.visitor("viewer") as viewer:
        await viewer.http.get("/break")
        answer = await viewer.get("./")
        assert (answer.status_code, "TypeError" in answer.text) == (500, True)
        assert site.dsn.password not in answer.text + server.log.read_text()


@pytest.mark.long
async def test_with_a_separate_orbit_an_outage_is_a_message(mysql, tmp_path, node, credentials):
    variables = receiver_variables(tmp_path, url=node.base_url, credentials=credentials, dsn=mysql.admin)
    del variables["ORBIT_RECEIVER_DSN"]
    async with installed(mysql, tmp_path, **variables) as site:
        async with site.served("sync") as server, server.visitor("alice") as alice:
            assert "receiver work" in (await alice.open("./")).text, "it has no subscription yet"
            async with site.working():
                await site.send(sent=echo.s())
                await alice.until("task?id=sent", "succeeded")

        with socket.socket() as refusing:
            refusing.bind(("127.0.0.1", 0))
            away = f"http://127.0.0.1:{refusing.getsockname()[1]}"
            async with site.served("sync", ORBIT_URL=away) as server, server.visitor("alice") as alice:
                overview, page = await alice.open("./"), await alice.open("list")
        assert (page.status, "ORBIT_URL" in page.text, "ORBIT_URL" in overview.text) == (503, True, True)
        assert credentials["token"] not in overview.html + page.html + server.log.read_text()


COMMANDS = """
from django.core.management import call_command
call_command("check", fail_level="WARNING", verbosity=0)
call_command("makemigrations", check=True, dry_run=True, verbosity=0)
call_command("migrate", database="second", run_syncdb=True, verbosity=0)
call_command("flush", database="second", interactive=False, verbosity=0)
for database in ("default", "second"):
    call_command("remove_stale_contenttypes", database=database, interactive=False, include_stale_apps=True)
    call_command("dumpdata", database=database, natural_foreign=True, use_base_manager=database == "second")
    print()
"""


@pytest.mark.long
async def test_its_model_has_two_permissions_and_troubles_no_command(site, tmp_path):
    out = await site.manage("shell", "-c", COMMANDS, SITE_SECOND=str(tmp_path / "second.sqlite3"))
    for dump in out.splitlines()[-2:]:
        permissions = [one["fields"] for one in json.loads(dump) if one["model"] == "auth.permission"]
        ours = sorted(one["codename"] for one in permissions if one["content_type"][0] == "receiver_dashboard")
        assert ours == ["change_tasks", "view_tasks"]
    assert await site.sql("SHOW TABLES LIKE '%%dashboard%%'") == []
