"""Give the tasks `exactly_once`, if COMPARED_ONCE is set."""

import os

IS_ON = "COMPARED_ONCE" in os.environ
WITHOUT = {
    # A body runs in the main process, so these would end the worker.
    *("crashes", "crashes_late", "crashes_requeued", "crashes_retried", "exits"),
    # A body has about 4.7 s, so it can neither reach a time limit nor wait for others.
    *("slow", "sleeps", "stubborn", "deaf", "watched", "meets", "progresses", "outlasts_shutdown", "waits_for_another"),
    # A body runs in any worker's main process, and these only tell where they run.
    *("process", "where", "tick", "feeds.fetch", "encode", "logs", "retry_keeps"),
}


class Option:
    """An annotation of Celery."""

    def annotate(self, task):
        if IS_ON and task.name not in WITHOUT and not task.name.startswith("celery."):
            # Without `throws`, an exception would wait for a repair.
            return {"exactly_once": True, "throws": (Exception,)}
        return None

    def annotate_any(self):
        return None
