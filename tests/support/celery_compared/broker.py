"""The settings in which the systems differ. `systems` explains the words in a system's name."""

import os

SYSTEM = os.environ["COMPARED_SYSTEM"].split("_")
ON_OUTBOX = "redis" not in SYSTEM
# The address stays, as in an application that moves. It says that 0 is the highest priority.
BROKER = {"broker_url": os.environ["COMPARED_REDIS"]}
if ON_OUTBOX:
    BROKER["broker_transport"] = "receiver.celery:Transport"
OUR_BACKEND = "receiver.celery:Backend" if "backend" in SYSTEM else None
