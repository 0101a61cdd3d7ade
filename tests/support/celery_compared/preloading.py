"""The fork server for the workers of one system. It has imported what each of them would import anyway.

The product looks at which modules are loaded. So this must not import a module that a worker would lack, nor one that
an application's settings or tasks can affect, such as the transport.
"""

import gc
from importlib import import_module
from importlib.util import find_spec

from tests.support.celery_compared.broker import ON_OUTBOX, OUR_BACKEND
from tests.support.processes.fork_server import next_child, run

OF_OUR_WORKER = (
    *("orbit.launch", "receiver.cli", "receiver.app.commands.work", "receiver.celery.worker.tasks"),
    *("receiver.celery.worker.lifecycle", "orbit.sdk.runner.worker", "httpcore", "anyio._backends._asyncio"),
)
OF_CELERY_WORKER = ("celery.bin.celery", "celery.worker.consumer", "celery.worker.components")
OF_BOTH = ("celery.concurrency.prefork", "pydantic.main", "pydantic.fields", "orbit.sandbox.mysql.server")


def preload():
    for name in (*(OF_OUR_WORKER if ON_OUTBOX else OF_CELERY_WORKER), *OF_BOTH):
        import_module(name)
    if not OUR_BACKEND:
        import_module("redis")
    if not ON_OUTBOX and find_spec("cffi"):  # each child of Celery's pool tries to import it
        import_module("cffi.cparser")


if __name__ == "__main__":
    preload()
    gc.freeze()  # a collection in a child would copy every page
    run(**next_child())
