"""All messages between client and server: values, JSON, frames, sessions and bodies.

json/                 strict JSON and the values in it
session/              the envelope and the session that both WebSocket protocols share
events/               the event and the bodies of `pulse.events.v1`
worker/               attempts, assignments and the bodies of `pulse.worker.v1`
http/                 request and response bodies of the HTTP interface
embedded              what a process and its embedded node say to each other
errors, limits        the error codes and exceptions, and all limits
result, trace         the canonical text of a result, and the trace context of a task
backoff, retry        the pause before the next connection, and that before a task's next attempt
keys                  the operation keys that we make up, and the label that compares two tasks with one key
receipts              what a success says about the rows that its task has committed
marker                the beginning of a result that leaves work for the receiver
version               this release, and whether a node is too old for it
schemas               the published JSON Schemas
celery                what pages and commands read in the tasks of Celery
celery_names          the names that the tasks of Celery and `django.tasks` have in Orbit
encrypted             what can be known of an encrypted task without its key

This code does no I/O and reads no clock. Client, server, receiver and the tests' fake peers all use it, so each rule of
the protocols exists only once. Of this project, it imports only `orbit.backoff`.
"""
