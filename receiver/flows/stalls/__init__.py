"""Detect work that will never finish by itself, although none of the application's tasks has failed. Only reads.

A flow is *stalled* if no *live* task (one that has not finished, or whose result is not stored yet) *leads to* it, by
being a member or by sending one.

flows      finds the stalled flows
live       lists the live tasks with their messages: in the outbox, in Orbit, or with a result that is not stored yet
internal   finds the failing and the cancelled tasks that we run for Celery, which the lists of tasks leave out
report     no I/O: what an operator is told about all these
"""
