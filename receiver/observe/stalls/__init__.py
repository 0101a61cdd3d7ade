"""Work that will not finish by itself, although none of the application's tasks has failed. Only reads.

flows      finds the unfinished flows that no live task leads to
live       lists the live tasks: in the outbox, in Orbit, or with a result that is not stored yet
messages   tells which chords the messages of some tasks lead to
internal   finds the failing tasks that we run for Celery, which the lists of tasks leave out
cancelled  finds the chords whose internal task was cancelled
report     no I/O: what an operator is told about all these
"""
