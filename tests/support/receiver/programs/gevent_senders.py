"""A program whose forty greenlets each send four tasks and a revocation. Run it with `-m gevent.monkey`.

It uses the default connection pools.
"""

import os

import gevent
from celery import Celery, group
from sqlalchemy import create_engine, event, make_url, text
from sqlalchemy.orm import sessionmaker

import receiver.celery

url = make_url(os.environ["ORBIT_RECEIVER_DSN"]).set(drivername="mysql+pymysql", query={})
Session = sessionmaker(create_engine(url))
app = Celery("senders", broker_transport="receiver.celery:Transport", backend="receiver.celery:Backend")


@app.task
def work(*_):
    pass


def request(number):
    with Session() as session, joining(session):
        if number % 2:
            session.execute(text("SELECT 1"))
        group(work.s() | work.s(), work.s()).delay()
        work.apply_async(transactional=False).revoke()
        session.commit()


event.listen(Session, "after_commit", lambda _: work.delay())
joining = receiver.celery.joining  # its listeners must come first, although they are added later
gevent.joinall([gevent.spawn(request, number) for number in range(40)], raise_error=True)
