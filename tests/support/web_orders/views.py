"""What the views of both frameworks share."""

import os
import signal

from tests.support.web_orders.tasks import Order, ship


def place(session, order_id, fate):
    """Half of the requests have a connection before they send, and the others need it afterwards."""
    session.add(Order(id=order_id))
    if order_id % 2:
        session.flush()
    ship.delay(order_id)
    if fate == "killed":
        os.kill(os.getpid(), signal.SIGKILL)
