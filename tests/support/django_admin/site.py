"""Install the site, serve it, and visit it over HTTP."""

import asyncio
import os
import re
import signal
import socket
import sys
from contextlib import asynccontextmanager, closing

import httpx
import pytest

from tests.support.checkout import ROOT
from tests.support.database.admin import named_rows
from tests.support.database.copies import install_or_copy
from tests.support.processes.waiting import DEADLINE_S, eventually
from tests.support.receiver.apps import jobs
from tests.support.receiver.fixtures.dashboard import Shown
from tests.support.receiver.fixtures.process import ReceiverProcess, message

PACKAGE = "tests.support.django_admin"
TASKS = "/admin/receiver_dashboard/tasks/"
PASSWORD = "only for tests"

_GUNICORN = f"gunicorn --no-control-socket --bind fd://{{fd}} {PACKAGE}.servers:wsgi"
SERVERS = {
    "sync": f"{_GUNICORN} --preload",
    "threads": f"{_GUNICORN} --threads 4",
    "gevent": f"{_GUNICORN} -k gevent",
    "uvicorn": f"uvicorn --fd {{fd}} --lifespan off --no-access-log {PACKAGE}.servers:asgi",
    "runserver": "django runserver --noreload 127.0.0.1:{port}",
}
_INSTALL = f"""
from django.contrib.auth.models import Permission, User
from django.core.management import call_command
call_command("migrate", verbosity=0)
for name, code in ("alice", "change_tasks"), ("viewer", "view_tasks"), ("clerk", "view_user"):
    user = User.objects.create_user(name, password={PASSWORD!r}, is_staff=True)
    user.user_permissions.add(Permission.objects.get(codename=code))
"""


class Visitor:
    """A browser without JavaScript. Its paths have no prefix, as if a proxy had taken it off."""

    def __init__(self, http):
        self.http = http

    async def get(self, href, folder=TASKS):
        return await self.http.get(folder + href.removeprefix("./"))

    async def open(self, href, form=None):
        """Follow a link, or post a form, and then any redirection."""
        answer = await (self.get(href) if form is None else self.http.post(TASKS + href, data=form))
        if answer.status_code == 303:
            return await self.open(answer.headers["Location"])
        return Shown(("", answer.text[max(0, answer.text.find("<main")) :], answer.status_code))

    async def until(self, href, wanted):
        async def text():
            return (await self.open(href)).text

        await eventually(text, lambda found: wanted in found)

    async def press(self, href):
        """Press a button, and say yes."""
        question = await self.open(href)
        return await self.open(question.action, question.form)

    async def token(self):
        """Return a valid token against CSRF, as every page of the admin has one."""
        page = await self.http.get("/admin/login/", follow_redirects=False)
        if page.is_redirect:
            page = await self.http.get("/admin/")
        return re.search(r'name="csrfmiddlewaretoken" value="(\w+)"', page.text)[1]


class Server:
    def __init__(self, url, log):
        self.url, self.log = url, log

    @asynccontextmanager
    async def visitor(self, name=None):
        async with httpx.AsyncClient(base_url=self.url, timeout=DEADLINE_S, trust_env=False) as http:
            visitor = Visitor(http)
            if name is not None:
                form = {"username": name, "password": PASSWORD, "csrfmiddlewaretoken": await visitor.token()}
                assert (await http.post("/admin/login/", data=form)).status_code == 302
            yield visitor


class Site:
    """Its users are alice, who may act, a viewer, and a clerk without either permission."""

    def __init__(self, admin, dsn, folder, **variables):
        self.admin, self.dsn, self.folder, self.broken = admin, dsn, folder, folder / "broken"
        self.variables = {
            "PATH": os.environ["PATH"],
            "DJANGO_SETTINGS_MODULE": f"{PACKAGE}.settings",
            "SITE_DATABASE": dsn.render(),
            "BROKEN": str(self.broken),
            **variables,
        }

    async def install(self):
        await self.manage("shell", "-c", _INSTALL)
        await self.sql(jobs.SCHEMA)

    async def send(self, *signatures, **by_id):
        with pytest.MonkeyPatch.context() as patch:
            patch.setenv("ORBIT_RECEIVER_DSN", self.admin.render())
            for one in (*signatures, *(one.set(task_id=name) for name, one in by_id.items())):
                await asyncio.to_thread(one.apply_async)

    async def recorded(self):
        """Return the admin's log."""
        rows = await self.sql(
            "SELECT username, change_message FROM django_admin_log AS l JOIN auth_user AS u ON u.id = user_id"
            " ORDER BY l.id"
        )
        return [f"{row['username']}: {row['change_message']}" for row in rows]

    async def sql(self, text, *values):
        return await named_rows(self.admin, text, *values)

    async def manage(self, *command, **variables):
        async with ReceiverProcess(*command, variables=self.variables | variables, module="django") as process:
            code, out = await process.ended(within_s=120)
        assert code == 0, "\n".join([out, *process.noise])
        return out

    @asynccontextmanager
    async def working(self, *options):
        command = (
            "receiver",
            "work",
            "tests.support.receiver.celery_apps.failing_jobs:celery",
            "-n",
            "one@shop",
            *options,
        )
        async with ReceiverProcess(*command, variables=self.variables, module="django") as worker:
            await worker.logged(message("working"), within_s=120)
            yield worker

    def served(self, kind, prefix="", **variables):
        return serving(SERVERS[kind], self.folder, self.variables | {"SITE_PREFIX": prefix} | variables)


@asynccontextmanager
async def serving(template, folder, variables):
    """Run a web server, whose command has `{fd}` or `{port}`."""
    with closing(socket.create_server(("127.0.0.1", 0))) as listener:
        port = listener.getsockname()[1]
        command = template.format(fd=listener.fileno(), port=port).split()
        if "{port}" in template:  # runserver cannot inherit a socket
            listener.close()
        log = folder / f"{port}.log"
        process = await asyncio.create_subprocess_exec(
            *(sys.executable, "-m", *command),
            cwd=ROOT,
            env={"SITE_LOG": str(log)} | variables,
            pass_fds=[] if "{port}" in template else [listener.fileno()],
            start_new_session=True,
        )
        try:
            await eventually(lambda: _accepts(port), bool)
            yield Server(f"http://127.0.0.1:{port}", log)
        finally:
            os.killpg(process.pid, signal.SIGKILL)
            await process.wait()


async def _accepts(port):
    with socket.socket() as probe:
        return probe.connect_ex(("127.0.0.1", port)) == 0


@asynccontextmanager
async def installed(mysql, folder, **variables):
    """Yield a migrated site in a new database. Without ORBIT_URL, its Orbit is embedded."""
    database = await asyncio.to_thread(mysql.create_database, "admin")
    try:
        dsn = await asyncio.to_thread(mysql.create_account, database, ["ALL PRIVILEGES"], for_tests=True)
        site = Site(database.admin, dsn, folder, **variables)
        await install_or_copy(f"{PACKAGE} with {variables}", dsn, site.install)
        yield site
    finally:
        await asyncio.to_thread(mysql.drop_database, database)
