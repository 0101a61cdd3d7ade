"""Give the tasks `exactly_once`, in the systems with `once`."""

from tests.support.celery_compared.broker import SYSTEM

IS_ON = "once" in SYSTEM
WITHOUT = {
    # A body runs in the main process, so these would end the worker.
    *("crashes", "crashes_late", "crashes_requeued", "crashes_retried", "exits"),
    # A body has about 4.7 s, so it can neither reach a time limit nor wait for others.
    *("slow", "sleeps", "stubborn", "deaf", "watched", "meets", "progresses", "outlasts_shutdown", "waits_for_another"),
    *("held", "held_late", "cleans_up", "finds_itself"),
    # A body runs in any worker's main process, and these only tell where they run.
    *("process", "where", "tick", "feeds.fetch", "encode", "logs", "retry_keeps"),
    *("logs_much", "uses_the_loop_of_the_import", "leaves_a_program"),
    # A body keeps its limit for arguments, which `huge_argument` shows.
    *("mails", "joins", "measures"),
    # A body that has begun is repeated as a result, which no revocation stops.
    *("retries_later", "reminds"),
    # Scenarios count the notes of these, and a body that is rolled back and repeated would leave two.
    *("reports", "reports_inline", "errback", "reads_its_parent", "looks_at"),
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
