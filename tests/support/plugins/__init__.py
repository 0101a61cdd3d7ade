"""Real plugins of Django and SQLAlchemy, to compare a handler's transaction with the framework's own.

Plugins patch their framework for the whole process, so each site runs in its own: `python -m tests.support.plugins`.

- `plugin`: what the comparison needs of a plugin, and the journal of callbacks
- `django_site`, `sqlalchemy_site`: set a framework up, and run its own transaction
- `with_cachalot`, `with_cacheops`, `with_django`, `with_sqlalchemy`: the plugins of each site
- `ways`: run the same calls in the framework's transaction, or in the receiver
- `scenarios`: the calls, and what is observed
- `joined_continuum`: a program of its own, for several commits inside `transaction.join`

To add a plugin, pin it in requirements.txt, give it a class like those in `with_django`, and name it in `SITES`. An app
of Django also goes into `django_site`.
"""

SITES = {
    # Each of the two caches patches Atomic, so together one could hide what the other lacks.
    "cachalot": ("cachalot",),
    "cacheops": ("cacheops",),
    "django": (
        "on_commit",
        "simple_history",
        "reversion",
        "auditlog",
        "cleanup",
        "watson",
        "lifecycle",
        "celery",
        "dirtyfields",
    ),
    "sqlalchemy": ("listeners", "continuum", "sqlalchemy_file", "depot", "dogpile"),
}
