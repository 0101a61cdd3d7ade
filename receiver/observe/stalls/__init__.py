"""Work that will not finish by itself, although none of the application's tasks has failed. Only reads.

flows      finds the unfinished flows that no live task leads to
live       lists the live tasks with their messages: in the outbox, in Orbit, or with a result that is not stored yet
internal   finds the failing and the cancelled tasks that we run for Celery, which the lists of tasks leave out
report     no I/O: what an operator is told about all these
"""
