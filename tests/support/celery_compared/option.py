"""Give the tasks `exactly_once`, in the systems with `once`."""

from tests.support.celery_compared.broker import SYSTEM

IS_ON = "once" in SYSTEM
WITHOUT = {
    # With the option, a task whose process has ended runs again.
    *("crashes", "exits", "deaf"),
    # What it sends only exists after its COMMIT, so it would wait in vain.
    "waits_for_another",
    # An errback with the option is sent as a task, and not called inline.
    *("errback", "reports_inline"),
}


class Option:
    """An annotation of Celery."""

    def annotate(self, task):
        if IS_ON and task.name not in WITHOUT and not task.name.startswith("celery."):
            return {"exactly_once": True}
        return None

    def annotate_any(self):
        return None
