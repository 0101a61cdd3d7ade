"""Celery's own request and tracer, which decide what a task means.

run        gives a message to both; the base of each kind of run
stand_in   lets that tracer run another function in the place of a task
"""
