"""Lets existing code with several commits run under SQLAlchemy-Continuum, and prints its numbers of versions as JSON.

SITE_DATABASE has an empty database.
"""

import json
import os
from contextlib import suppress

from sqlalchemy import create_engine, func, select
from sqlalchemy.orm import configure_mappers, sessionmaker
from sqlalchemy_continuum import version_class

from receiver.core.handler.sql.guard import NotAllowed
from receiver.testing import apply_sync, make_event
from tests.support.plugins.with_sqlalchemy import Base, VersionedOrder

DSN = os.environ["SITE_DATABASE"]
configure_mappers()
engine = create_engine(DSN.replace("mysql://", "mysql+pymysql://").partition("?")[0])
Base.metadata.create_all(engine)
sessions = sessionmaker(engine)


def create_edit_and_delete(session, key):
    session.add(order := VersionedOrder(id=key, state="NEW"))
    session.commit()
    order.state = "PAID"
    session.commit()
    session.delete(order)
    session.commit()


def in_handler(key, **options):
    def handler(transaction, _):
        with transaction.join(sessions, **options) as session:
            create_edit_and_delete(session, key)

    with suppress(NotAllowed):
        apply_sync(handler, make_event(), dsn=DSN, timeout_s=60)
        return versions_of(key)
    return f"refused, with {versions_of(key)}"


def versions_of(key):
    with sessions() as session:
        return session.scalar(select(func.count()).select_from(version_class(VersionedOrder)).filter_by(id=key))


with sessions() as own:
    create_edit_and_delete(own, 1)
print(json.dumps({"own": versions_of(1), "default": in_handler(2), "at once": in_handler(3, defer_listeners=False)}))
