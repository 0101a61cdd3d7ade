"""Run the worker and the senders of `looping_jobs`, with an embedded Orbit."""

import sys

from tests.support.receiver.process import ReceiverProcess

JOBS = "tests.support.receiver.looping_jobs"


class Project:
    def __init__(self, dsn, *, with_django, jobs=JOBS, **variables):
        self._with_django, self._jobs = with_django, jobs
        of_django = {"DJANGO_SETTINGS_MODULE": "tests.support.django_celery.settings", "SITE_DATABASE": dsn.render()}
        self._variables = variables | (of_django if with_django else {"ORBIT_RECEIVER_DSN": dsn.render()})

    async def install(self):
        command = self._django("migrate") if self._with_django else self._receiver("init", "--embedded")
        await _output_of(command)

    def worker(self, *options):
        return self._receiver("work", f"{self._jobs}:app", *options)

    def script(self, source):
        setup = "import django; django.setup()\n" if self._with_django else ""
        program = f"{setup}from {self._jobs} import *\n{source}"
        return ReceiverProcess(program, variables=self._variables, module=__name__)

    async def run(self, source):
        return await _output_of(self.script(source))

    def _receiver(self, *words):
        if self._with_django:
            return self._django("receiver", *words)
        return ReceiverProcess(*words, variables=self._variables)

    def _django(self, *words):
        return ReceiverProcess(*words, variables=self._variables, module="django")


async def _output_of(command):
    async with command as process:
        code, out = await process.ended(within_s=180)
    assert code == 0, process.noise
    return out


if __name__ == "__main__":
    exec(sys.argv[1], {})
