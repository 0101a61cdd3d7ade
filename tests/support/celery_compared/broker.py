"""The one setting in which the two systems differ."""

import os

ON_OUTBOX = "ORBIT_URL" in os.environ
# The address stays, as in an application that moves. It says that 0 is the highest priority.
BROKER = {"broker_url": os.environ["COMPARED_REDIS"]}
if ON_OUTBOX:
    BROKER["broker_transport"] = "receiver.celery:Transport"
