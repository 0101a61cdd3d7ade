"""The dashboard at the address of `receiver work --page`."""

import signal
from asyncio import to_thread

import pytest

from orbit.server.services.access import Permission
from receiver.core.setup.install import init
from receiver.tracking.state import DisplayState
from tests.integration.receiver.embedded.test_page import ANY_PORT, visitor
from tests.support.browser import watched
from tests.support.page_login import PASSWORD
from tests.support.platform.nodes import fresh_credentials
from tests.support.processes.waiting import eventually
from tests.support.receiver.apps import gated_jobs
from tests.support.receiver.celery_apps.failing_jobs import charge, mail
from tests.support.receiver.fixtures.dashboard import Shown, desk  # noqa: F401 - a fixture
from tests.support.receiver.fixtures.embedded import own_database  # noqa: F401 - a fixture
from tests.support.receiver.fixtures.process import ReceiverProcess, message, receiver_variables

# ruff: noqa: F811 - the fixture

APP = "tests.support.receiver.celery_apps.failing_jobs:celery"


def shown(answer):
    return Shown(("", answer.text, answer.status_code))


async def test_buttons_need_their_option_the_token_and_a_form_of_the_page(desk):
    await desk.send(letter=mail.s("ann"))
    options, login = ("-Q", "celery", "--page", ANY_PORT), ("Zoë", PASSWORD)
    async with (
        desk.working(*options) as plain,
        desk.working(*options, "--page-buttons") as worker,
        visitor(plain, auth=login) as onlooker,
        visitor(worker, auth=login) as client,
    ):
        await eventually(lambda: desk.task("letter"), lambda one: one.facts.run)
        button = shown(await client.get("/task?id=letter")).link("Cancel")
        form = shown(question := await client.get(button)).form
        assert (PASSWORD in question.text, "Content-Security-Policy" in question.headers) == (False, True)

        page = shown(await onlooker.get("/task?id=letter"))
        assert ("--page-buttons" in page.text, "Cancel" in page.text) == (True, False)
        refusals = [
            await onlooker.get(button),
            await onlooker.post("/change", data=form),
            await client.post("/change", data=form, auth=None),
            await client.post("/change", data={name: value for name, value in form.items() if name != "csrf"}),
            await client.post("/change", data=form | {"note": "x" * 100_000}),
            await client.post("/change", data=form, headers={"Sec-Fetch-Site": "same-site"}),
        ]
        assert [one.status_code for one in refusals] == [403, 405, 401, 403, 413, 403]
        assert (await client.get("/change", params=form)).url.path == "/change", "a link only leads to the question"
        assert (await desk.task("letter")).status.state is DisplayState.WAITING

        answer = await client.post("/change", data=form)
        assert (answer.url.path, (await desk.task("letter")).status.state) == ("/task", DisplayState.CANCELLED)
        assert "Zoë" in shown(answer).text, "the history has the name from the audit"


@pytest.mark.long
async def test_a_person_retries_a_task_in_a_browser(desk, chromium):
    await desk.send(order=charge.s(7))
    desk.variables |= {"RECEIVER_PAGE_TOKEN": PASSWORD, "RECEIVER_PAGE_BUTTONS": "1"}
    login = {"username": "alice", "password": PASSWORD}
    async with desk.working("--page", ANY_PORT) as worker, watched(chromium, http_credentials=login) as browser:
        await desk.until(order="failed")
        desk.broken.unlink()
        (line,), page = await worker.logged(message("page")), browser.page
        await browser.open(line["url"])
        grounds = set()
        for scheme in ("light", "dark"):
            await page.emulate_media(color_scheme=scheme)
            grounds.add(await page.evaluate("getComputedStyle(document.documentElement).backgroundColor"))
        await page.set_viewport_size({"width": 360, "height": 700})
        assert (len(grounds), await browser.overflow()) == (2, 0)

        await browser.follow(page.get_by_role("link", name="Retry shop.charge"))
        await browser.follow(page.get_by_role("button", name="Retry 1 task"))
        await desk.until(order="succeeded")
    (line,) = await worker.logged(message("tasks changed by a person"))
    assert line["by"] == "alice"


@pytest.mark.long
async def test_without_the_permission_to_read_tasks_it_says_so_and_leads_to_the_machinery(
    node, platform_dsn, tmp_path, own_database
):
    await init(own_database.dsn)
    permissions = [one for one in Permission if one is not Permission.TASKS_READ]
    narrow = await fresh_credentials(platform_dsn, permissions=permissions)
    variables = receiver_variables(tmp_path, url=node.base_url, credentials=narrow, dsn=own_database.dsn)
    async with ReceiverProcess("work", APP, "--page", ANY_PORT, variables=variables) as one, visitor(one) as client:
        first = shown(await eventually(lambda: client.get("/"), lambda answer: "tasks:read" in answer.text))
        machinery = shown(await client.get(first.link("The machinery")))
        results = await client.get(machinery.link("The results"))
        assert (machinery.status, results.status_code, "Newest events" in results.text) == (200, 200, True)


@pytest.mark.long
async def test_the_verdict_knows_a_failing_check_of_this_worker(own_database, tmp_path):
    await own_database.install()
    await own_database.commit(gated_jobs.ordinary.statement("gate", key="slow"))
    options = {"app": f"{gated_jobs.__name__}:app", gated_jobs.FOLDER_VARIABLE: str(tmp_path)}
    async with own_database.working("--page", ANY_PORT, "--drain", "5m", **options) as one, visitor(one) as client:
        await eventually(lambda: to_thread((tmp_path / "calls").exists))
        await eventually(lambda: client.get("/"), lambda answer: "verdict good" in answer.text)
        one.send(signal.SIGTERM)
        answer = await eventually(lambda: client.get("/"), lambda answer: "is stopping" in answer.text)
        assert "verdict problem" in answer.text
