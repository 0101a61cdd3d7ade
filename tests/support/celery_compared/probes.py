"""The usual ways in which a worker keeps a file fresh for a liveness probe. Only the worker `probed` notes them."""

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


class ProbeOfConsumer(bootsteps.StartStopStep):
    """Nautobot's."""

    requires = ("celery.worker.consumer.connection:Connection",)
    enabled = IS_PROBED

    def start(self, consumer):
        note("consumer's probe", said=f"started on {consumer.hostname}")
        consumer.timer.call_repeatedly(0.5, note, ("tick of the consumer's probe",), priority=10)

    def stop(self, consumer):
        note("consumer's probe", said="stopped")

    def shutdown(self, consumer):
        note("consumer's probe", said="shut down")


def _beat(**_):
    note("heartbeat_sent")


if IS_PROBED:
    signals.heartbeat_sent.connect(_beat)
