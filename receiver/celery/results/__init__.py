"""The parts of our result backend (`receiver.celery.backend`), with which a task's outcome commits as a whole.

A *content* is the text in which a state is stored.

contents    encodes a state as the text of its row
packing     makes a collected outcome fit into the size limit of a result
reporting   runs a task, and attaches its outcome to its result
bulk        reads the states of a group's members in batches
waiting     tells the workers which values a caller of `get` waits for
chords      writes a chord, and later sends or fails its callback
members     reports to a chord that one of its members has ended
unlock      lets the task that sends a chord's callback appear as `celery.chord_unlock`
"""
