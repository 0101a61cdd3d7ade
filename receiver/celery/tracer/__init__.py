"""Celery's own request and tracer, which decide what a task means.

run        gives a message to both; the base of each kind of run
awaiting   awaits an async task
loops      the event loop on which it runs
errbacks   sends an errback as a task if Celery would call it inline, where it could run twice
receipts   what `once` must know about the running task
stand_in   lets that tracer run another function in the place of a task
"""
