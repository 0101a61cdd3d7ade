"""The two usual ways in which a worker keeps a file fresh for a liveness probe. Only the worker `probed` notes them."""

from celery import bootsteps, signals

from tests.support.celery_compared.notes import WORKER, note

IS_PROBED = WORKER == "probed"


class Probe(bootsteps.StartStopStep):
    requires = ("celery.worker.components:Timer",)
    enabled = IS_PROBED

    def create(self, worker):
        note("probe", said="created")

    def start(self, worker):
        note("probe", said=f"started on {worker.hostname}")
        self.ticking = worker.timer.call_repeatedly(0.5, note, ("tick of the probe",))

    def stop(self, worker):
        self.ticking.cancel()
        note("probe", said="stopped")


def _beat(**_):
    note("heartbeat_sent")


if IS_PROBED:
    signals.heartbeat_sent.connect(_beat)
