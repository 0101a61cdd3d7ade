"""All messages between client and server: values, JSON, frames, sessions and bodies.

json/       strict JSON and the values in it
session/    the envelope and the session that both WebSocket protocols share
events/     the event and the bodies of `pulse.events.v1`
worker/     attempts, assignments and the bodies of `pulse.worker.v1`
http/       request and response bodies of the HTTP interface
celery      what pages and commands read in the tasks of Celery

This code does no I/O and reads no clock. Client, server, receiver and the tests' fake peers all use it, so each rule of
the protocols exists only once. All packages may import it. It imports none of them.
"""
