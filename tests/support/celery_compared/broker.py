"""The one setting in which the systems differ."""

import os

SYSTEM = os.environ["COMPARED_SYSTEM"]
ON_OUTBOX = SYSTEM != "redis"
# The address stays, as in an application that moves. It says that 0 is the highest priority.
BROKER = {"broker_url": os.environ["COMPARED_REDIS"]}
if ON_OUTBOX:
    BROKER["broker_transport"] = "receiver.celery:Transport"
