"""Give the tasks `exactly_once`, in the systems with `once`."""

from tests.support.celery_compared.broker import SYSTEM

IS_ON = "once" in SYSTEM


class Option:
    """An annotation of Celery."""

    def annotate(self, task):
        return {"exactly_once": True} if IS_ON and not task.name.startswith("celery.") else None

    def annotate_any(self):
        return None
