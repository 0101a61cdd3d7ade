"""Celery's own request and tracer, which decide what a task means.

run        runs a message with Celery's tracer
stand_in   lets that tracer run another function in the place of a task
"""
