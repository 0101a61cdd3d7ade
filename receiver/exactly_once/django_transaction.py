"""The transaction of an `exactly_once` task on Django's connection."""

from __future__ import annotations

from sqlalchemy.exc import DBAPIError

from receiver.outbox import outages
from receiver.receipts import guarded
from receiver.receipts.atomic import AtomicTransaction


class DjangoTransaction(AtomicTransaction):
    """Also knows the errors of `tx`, which are SQLAlchemy's, so that `once` repeats the call after a deadlock."""

    @staticmethod
    def errno_of(error: Exception) -> int | None:
        return guarded.errno_of(error) if isinstance(error, DBAPIError) else AtomicTransaction.errno_of(error)

    @staticmethod
    def is_outage(error: Exception) -> bool:
        return outages.is_outage(error.orig or error if isinstance(error, DBAPIError) else error)
