"""With DIES_AFTER=N, a command is killed once it has made N commits and requests to Orbit."""

import os
import signal

from orbit.mysql.transaction import Stage, Transaction
from orbit.sdk.http.transport import HTTP


def install():
    over, call = Transaction.over, HTTP.call

    def over_and_count(transaction, stage):
        if stage is Stage.COMMITTED:
            _count()
        over(transaction, stage)

    async def call_and_count(transport, method, *arguments, **options):
        answer = await call(transport, method, *arguments, **options)
        if method != "GET":
            _count()
        return answer

    Transaction.over, HTTP.call = over_and_count, call_and_count


def _count():
    if left := os.environ.get("DIES_AFTER"):
        if left == "1":
            os.kill(os.getpid(), signal.SIGKILL)
        os.environ["DIES_AFTER"] = str(int(left) - 1)
