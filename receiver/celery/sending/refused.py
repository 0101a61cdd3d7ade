"""The exception with which our Celery transport refuses a feature.

This module must keep its path. If a task fails with the exception, the result backend stores that path with it.
"""


class NotOffered(NotImplementedError, OSError):
    """Only a broker can do this; the message says what to use instead.

    It is an OSError, because that is what applications catch for a broker that is unavailable.
    """
